"""Implement Route 53's private hosted zones, and the name server of the VPC."""
