"""Define the immutable values that all other modules use. This package does no I/O.

The modules at the top describe a resize, and the state that it stores. Start with ``membership`` and ``plan``. The
values of any other subject belong in the subpackage of that name.
"""
