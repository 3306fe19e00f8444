"""Execute plans: the reconcile loop, the stack with its lock, and the external services that they use."""
