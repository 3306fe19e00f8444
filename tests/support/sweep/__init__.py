"""Fail each outside call of an operation in turn, and compare the outcome with that of a run without an error.

``interception`` finds the calls, ``faults`` says how they fail, and ``worlds`` has the situations. ``runner`` runs the
cases, which ``outcomes`` judges. ``exemptions`` lists the differences that are deliberate.
"""
