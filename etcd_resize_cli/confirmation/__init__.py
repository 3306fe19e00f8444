"""Let the user confirm or cancel a change, and check afterwards that the answer still holds."""
