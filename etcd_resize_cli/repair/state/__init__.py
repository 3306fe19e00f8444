"""Repair the stored state in the stack's bucket, and reach the members while it is missing."""
