"""Read what the user has typed, and complete or correct the commands that messages advise."""
