"""Describe the work between two resizes: the command's requests, the scheduled jobs and the saved logs."""
