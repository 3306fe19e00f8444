"""Look up the service roles, and build the operators' policies."""
