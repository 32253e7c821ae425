"""TLS for the client, peer and HTTP ports."""
