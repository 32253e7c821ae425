"""What `kvnode redis-server` does before it runs a node.

arguments.py reads Redis's flags, files and variables, and plan.py translates them. founding.py creates the data
directory, into which it imports the files that redis_files.py has found.
"""
