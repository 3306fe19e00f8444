"""Probe and check AWS, with one module for each subject.

To add an assumption, record what its probe sees in ``observations.py``, call the probe from ``trial.py``, and list its
check in ``assumptions.py``. The sentence there says what the check confirms.
"""
