"""Measure the subcommands that only read, and the previews."""
