"""Walk a dependency graph as CloudFormation does, starting each node once its dependencies are done.

This module does not depend on stacks or resources.
"""

from __future__ import annotations

import contextvars
import queue
import threading
from collections.abc import Callable, Collection, Mapping

Graph = Mapping[str, Collection[str]]
"""The dependencies of each node. Names that are not nodes of the graph are ignored."""


class CancellationToken:
    """A cancellation flag that also counts as set when its `parent` is set."""

    def __init__(self, parent: CancellationToken | None = None) -> None:
        self._parent = parent
        self._event = threading.Event()

    def set(self) -> None:
        """Request the cancellation."""
        self._event.set()

    def is_set(self) -> bool:
        """Return whether this token or one of its ancestors has been cancelled."""
        return self._event.is_set() or (self._parent is not None and self._parent.is_set())


def walk_graph(graph: Graph, visit: Callable[[str], bool]) -> bool:
    """Visit each node after its dependencies, and visit independent nodes in parallel.

    Each visit runs in its own thread, with the caller's context variables. After a visit returns False, no new
    visit starts, and the running ones are awaited. An exception in a visit counts as False, and is re-raised at the
    end.

    Return whether all nodes were visited and all visits returned True. Raise ValueError if the graph has a cycle.
    """
    waiting = {
        node: {dependency for dependency in dependencies if dependency in graph} - {node}
        for node, dependencies in graph.items()
    }
    finished: queue.SimpleQueue[tuple[str, bool]] = queue.SimpleQueue()
    errors: list[BaseException] = []
    running_count = 0
    all_succeeded = True

    def run_visit(node: str) -> None:
        try:
            succeeded = visit(node)
        except BaseException as error:  # noqa: BLE001 - re-raised below, in the caller's thread
            errors.append(error)
            succeeded = False
        finished.put((node, succeeded))

    while True:
        for node in [node for node, dependencies in waiting.items() if all_succeeded and not dependencies]:
            del waiting[node]
            running_count += 1
            context = contextvars.copy_context()
            threading.Thread(target=context.run, args=(run_visit, node), daemon=True, name=node).start()
        if not running_count:
            break
        node, succeeded = finished.get()
        running_count -= 1
        all_succeeded = all_succeeded and succeeded
        for dependencies in waiting.values():
            dependencies.discard(node)
    if errors:
        raise errors[0]
    if all_succeeded and waiting:
        raise ValueError(f"Circular dependency between resources: [{', '.join(sorted(waiting))}]")
    return all_succeeded


def reverse_graph(graph: Graph) -> dict[str, set[str]]:
    """Return the reversed graph, which maps each node to the nodes that depend on it."""
    dependants: dict[str, set[str]] = {node: set() for node in graph}
    for node, dependencies in graph.items():
        for dependency in dependencies:
            if dependency in dependants:
                dependants[dependency].add(node)
    return dependants
