"""What a node reports about itself: INFO, statistics, the slow log and the timeline."""
