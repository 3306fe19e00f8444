"""Connect to the user's account, and cope with its plan, denials, rate limits and outages."""
