"""Publish, withdraw and delete the members' DNS records."""
