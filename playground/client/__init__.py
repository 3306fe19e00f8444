"""Start the local AWS, deploy stacks to it, read its state, and stop it."""
