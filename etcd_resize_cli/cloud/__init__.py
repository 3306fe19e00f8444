"""The user's account and its stacks, as AWS describes them."""
