"""Turn the observed state and the desired state into a plan that can be printed. This package does no I/O.

The modules at the top decide a resize. Start with ``resize``, which adds, promotes and removes the members, within the
limits of ``rules`` and ``safety``. The decisions about any other subject belong in the subpackage of that name.

No function in this package uses a clock, the network or a logger. Each function can be called again after every
step, and returns what remains to be done. A repeated event, a second attempt and a crash in the middle of a change
therefore all take the same code path.
"""
