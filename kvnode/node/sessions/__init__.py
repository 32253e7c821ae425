"""Client connections and their state: incoming requests, queued commands and pending replies."""
