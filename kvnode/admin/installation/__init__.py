"""The folders of `kvnode init`: their names and contents. The tools that use or change them ask this package.

layout.py         names every file, and finds the folders
lineage.py        reads which cluster they describe, and the earlier clusters that restores have replaced
creating.py       writes them
editing.py        changes kvnode.toml, env.sh and a custom push.sh
issuing.py        issues and renews their certificates
push_script.py    provides push.sh and the systemd unit
instructions.py   builds the shell commands that copy the folders and start the nodes
secret_files.py   writes files that only their owner may read, in folders that git ignores
"""
