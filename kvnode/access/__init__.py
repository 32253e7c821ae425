"""Users and their permissions, in the terms of Redis's access control lists (ACLs). This package does no I/O."""
