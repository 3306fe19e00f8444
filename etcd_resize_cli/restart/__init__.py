"""Restart the instances of members without taking the quorum away."""
