"""Diagnose the problems of a cluster or its stack, and suggest the command to run next."""
