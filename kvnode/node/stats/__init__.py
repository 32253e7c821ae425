"""The counters that all parts of a node update. monitoring/ reports them."""
