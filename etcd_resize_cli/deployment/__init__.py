"""Create and update stacks, or write the settings with which sam or Terraform does so.

Start with ``change_sets``, which makes a change and waits for it.
"""
