"""Describe the health report and its history, with the checks of DNS names and of diverged members."""
