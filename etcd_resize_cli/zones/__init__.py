"""Move members to another availability zone."""
