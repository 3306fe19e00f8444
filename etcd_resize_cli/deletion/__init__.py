"""Delete a cluster's stack without losing its data."""
