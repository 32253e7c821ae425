"""The connections to the other members, and the messages on them."""
