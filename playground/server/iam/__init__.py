"""Enforce IAM's policies for the Lambda functions, the service roles and the users."""
