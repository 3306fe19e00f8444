"""What creates and changes a stack: parameters, previews, upgrades and the service role."""
