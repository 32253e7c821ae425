"""How every tool reaches a running cluster.

connection.py    one connection to a client port
routes.py        the addresses that lead to each member, also behind a tunnel or a load balancer
connector.py     sends a request to a member by one of those routes
survey.py        finds and asks the members. kvclient/cluster/view.py decides from their answers who leads.
retrying.py      when a tool tries again
live_cluster.py  waits for a leader, and follows it while a tool changes the cluster
overview.py      one answer per member, for the commands that describe the cluster
"""
