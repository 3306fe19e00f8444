"""Inspect the stacks that a test has deployed in the playground."""
