"""The commands `backup`, `restore`, `verify` and `repair`."""
