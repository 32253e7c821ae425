"""The files of `kvnode init`, `kvnode cert` and `kvnode user`: certificates, keys, passwords and the ACL file."""
