"""Refuse a change that cannot work, before it starts."""
