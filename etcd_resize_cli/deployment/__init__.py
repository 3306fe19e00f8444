"""Create and update stacks: parameters, change sets, previews, upgrades and the service role."""
