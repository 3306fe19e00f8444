"""Measure how long it takes to add members, with the stack and with a bare script, while clients write."""
