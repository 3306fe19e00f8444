"""Validate and parse CloudFormation's custom resource events, and send the responses."""
