"""Status reports, which let one node show the positions and the recent events of all members."""
