"""The commands `init`, `cert` and `user`."""
