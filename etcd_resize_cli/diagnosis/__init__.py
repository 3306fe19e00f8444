"""Diagnose the problems of a cluster or its stack, and suggest the command to run next.

``observation`` collects a situation, ``checks`` turns it into findings, and ``ranking`` and ``verdict`` judge them. A
new finding of ``status`` belongs in ``checks``.
"""
