"""The systems under test. Each is a context manager that runs real servers on free loopback ports, with data on disk.

processes.py                                 the base class
kvnode.py, redis.py, etcd.py, pysyncobj.py   one class per system; redis.py also runs Valkey
pysyncobj_node.py                            a PySyncObj node, run in its own virtual environment
install.py                                   installs missing systems
"""
