"""Fail each outside call of an operation in turn, and check that no acknowledged write is lost.

``interception`` finds the calls, ``faults`` says how they fail, ``late_answers`` changes the world at each question,
and ``worlds`` has the situations. ``runner`` runs the cases. A ``WriteLedger`` checks their data, and ``outcomes``
compares them with the run without an error. ``exemptions`` lists the violations that are deliberate.
"""
