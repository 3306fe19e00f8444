"""Finish the migration of an existing cluster into a stack."""
