"""Provide access to the host's programs, addresses, processes, threads and shared files."""
