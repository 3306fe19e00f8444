"""Measure the product, where possible against a bare script or an earlier release.

Each subpackage measures one subject, except ``figures``. This package is not part of a release.
"""
