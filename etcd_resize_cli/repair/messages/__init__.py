"""Tell the user what a repair or restore does, and what the clients need afterwards."""
