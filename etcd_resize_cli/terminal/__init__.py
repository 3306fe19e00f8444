"""Write to the terminal: tables and progress, with control characters escaped."""
