"""Demonstrate a resize under continuous writes: `python -m playground.demo`."""
