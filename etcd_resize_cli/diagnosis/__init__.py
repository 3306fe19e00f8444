"""What is wrong with a cluster or a stack, and the next command."""
