"""Access the user's AWS account.

The calls to one service belong in its subpackage. The modules at the top combine several services.
"""
