"""Invoke a stack's Lambda functions, and read their responses and logs."""
