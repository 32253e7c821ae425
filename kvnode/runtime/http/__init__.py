"""The read-only HTTP interface: metrics, probes, the status document and the live page."""
