"""Compute etcdutl's memory limit in the snapshot check, and recommend more memory if the check runs out.

All sizes are in Lambda's megabytes, which have 2**20 bytes.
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
"""The memory that is left for Python and for the page cache while etcdutl runs."""
HEAP_SHARE = 0.7
"""The share of etcdutl's memory above which Go collects garbage more often. The rest absorbs peaks."""


def compute_etcdutl_memory_limit(memory_mb: int) -> int:
    """Return how many bytes etcdutl may allocate in a Lambda function with ``memory_mb`` megabytes of memory."""
    return (memory_mb - RESERVED_MB) * MEGABYTE


def build_resource_shortage_problem(resource: str, memory_mb: int) -> Problem:
    """Build a ``Problem`` for a snapshot check that ran out of ``resource``, which is "memory" or "time".

    The remedy recommends the next larger Lambda memory size. More memory also helps against a timeout, because Lambda
    allocates CPU time in proportion to memory. If there is no larger size, the remedy is to turn the check off.
    """
    text = f"the function ran out of {resource} with {memory_mb} MB"
    recommended = next((step for step in STEPS_MB if step > memory_mb), None)
    command = "etcd-resize deploy " + (
        f"SnapshotCheckMemory={recommended}" if recommended else "SnapshotCheck=off"
    )
    return Problem("snapshot", text, f"run {command}", command)
