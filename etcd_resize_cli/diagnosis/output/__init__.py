"""Print what ``status``, ``list`` and ``logs`` show, and the advice with which other commands end."""
