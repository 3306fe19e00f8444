"""Simulate whole stacks, whose events go to the real functions."""
