"""What the members agree on besides the data: time, the cluster version, who votes and who leads."""
