"""Check how the members are spread over availability zones, detect a failed zone, and move members out of it."""
