"""The users of `kvnode user`, in an ACL file or in the cluster's log."""
