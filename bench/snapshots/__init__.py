"""Measure what taking, listing and checking snapshots costs the Lambda functions."""
