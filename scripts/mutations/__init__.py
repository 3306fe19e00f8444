"""Find guards that no test protects: break one at a time in a copy of the checkout, and run the tests that reach it.

Cosmic Ray generates the mutants. Its own runner is not used, because it runs the same tests for every mutant, which
would take minutes for each.
"""
