"""What a cluster can be made anew from, where nothing of it runs any more.

source.py     a state and the records after it: what each of the next two gives
file.py       backups, one file each
copy.py       data directories, also those that were copied file by file while their nodes ran
bootstrap.py   the data directory of a member of the new cluster
"""
