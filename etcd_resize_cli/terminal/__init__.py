"""Write to the terminal: tables, progress and long texts, with control characters escaped."""
