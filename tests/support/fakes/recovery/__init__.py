"""Simulate outages, repairs and restores."""
