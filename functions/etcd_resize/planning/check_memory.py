"""Compute etcd's memory limit in the snapshot check, and recommend more memory if the check runs out.

All sizes are in Lambda's megabytes, which have 2**20 bytes. The figures come from ``make bench-snapshot-check``.
This module does no I/O.
"""

from __future__ import annotations

from etcd_resize.errors import Problem

MEGABYTE = 2**20
NEW_STACK_MB = 512
"""The default for a new stack. Many new AWS accounts allow no more."""
EARLIER_STACK_MB = 3008
"""The default for a stack that release 0.6 or earlier created, which had this much."""
STEPS_MB = (1024, 2048, 3008, 6144, 10240)
"""The values that are recommended. Many accounts allow at most 3,008 MB, and Lambda allows at most 10,240 MB."""
RESERVED_MB = 128
"""The memory that is left for Python and for the page cache while etcd runs."""
HEAP_SHARE = 0.7
"""The share of etcd's memory above which Go collects garbage more often. The rest absorbs peaks."""
BYTES_PER_KEY = 400
"""The memory that etcd needs for each key, with a margin. The values stay on the disk."""


def compute_etcd_memory_limit(memory_mb: int) -> int:
    """Return how many bytes etcd may allocate in a Lambda function with ``memory_mb`` megabytes of memory."""
    return (memory_mb - RESERVED_MB) * MEGABYTE


def recommend_lambda_memory(memory_mb: int, keys: int) -> int | None:
    """Recommend the next larger Lambda memory size that is sufficient to check a snapshot with ``keys`` keys.

    ``memory_mb`` is the current size. Both that size and the result are in megabytes. Return the largest size if no
    size is sufficient, and None if ``memory_mb`` already is the largest size. Pass 0 for ``keys`` if their number
    is unknown.
    """
    larger = [step for step in STEPS_MB if step > memory_mb]
    sufficient = (step for step in larger if compute_etcd_memory_limit(step) >= keys * BYTES_PER_KEY)
    return next(sufficient, max(larger, default=None))


def build_resource_shortage_problem(resource: str, memory_mb: int, keys: int) -> Problem:
    """Build a ``Problem`` for a snapshot check that ran out of ``resource``, which is "memory" or "time".

    The remedy recommends a larger Lambda memory size. More memory also helps against a timeout, because Lambda
    allocates CPU time in proportion to memory. If there is no larger size, the remedy is to turn the check off.
    """
    text = f"the snapshot may be intact, but the function ran out of {resource} with {memory_mb} MB"
    recommended = recommend_lambda_memory(memory_mb, keys)
    command = "etcd-resize deploy " + (
        f"SnapshotCheckMemory={recommended}" if recommended else "SnapshotCheck=off"
    )
    return Problem("snapshot", text, f"run {command}", command)
