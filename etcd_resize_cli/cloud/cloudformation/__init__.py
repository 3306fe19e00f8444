"""Look up stacks, and interpret their statuses, outputs and events."""
