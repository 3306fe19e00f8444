"""Tell the user what a change does, costs and risks, and why it has failed."""
