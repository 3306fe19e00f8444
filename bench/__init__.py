"""Measure how long the stack takes to add members, compared with a bare script: ``make bench``.

This package is not part of a release.
"""
