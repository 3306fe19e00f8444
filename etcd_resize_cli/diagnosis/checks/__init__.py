"""Check a situation for one kind of trouble each, and yield the findings. This package does no I/O."""
