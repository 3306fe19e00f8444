"""Describe what AWS reports about stacks, instances, KMS keys and denied calls."""
