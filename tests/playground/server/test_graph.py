"""Test the parallel walk through a dependency graph."""

from __future__ import annotations

import threading

import pytest

from playground.server.cloudformation.graph import CancellationToken, reverse_graph, walk_graph


def test_node_is_visited_after_its_dependencies() -> None:
    visited: list[str] = []

    def visit(node: str) -> bool:
        visited.append(node)
        return True

    assert walk_graph({"c": ["b"], "b": ["a"], "a": [], "x": ["a", "unknown"]}, visit)
    assert visited[0] == "a"
    assert visited.index("b") < visited.index("c")
    assert len(visited) == 4


def test_independent_nodes_are_visited_at_the_same_time() -> None:
    barrier = threading.Barrier(3, timeout=10)

    def visit(_: str) -> bool:
        barrier.wait()
        return True

    assert walk_graph({"a": [], "b": [], "c": []}, visit)


def test_failure_starts_no_new_visits_but_waits_for_running_ones() -> None:
    failed = threading.Event()
    visited: list[str] = []

    def visit(node: str) -> bool:
        if node == "slow":
            failed.wait(10)
        visited.append(node)
        if node == "bad":
            failed.set()
        return node != "bad"

    assert not walk_graph({"bad": [], "slow": [], "after": ["slow"]}, visit)
    assert visited == ["bad", "slow"]


def test_an_exception_reaches_the_caller() -> None:
    def visit(_: str) -> bool:
        raise KeyError("a bug")

    with pytest.raises(KeyError, match="a bug"):
        walk_graph({"a": []}, visit)


def test_circular_dependency_is_refused() -> None:
    with pytest.raises(ValueError, match=r"Circular dependency between resources: \[a, b\]"):
        walk_graph({"a": ["b"], "b": ["a"]}, lambda _: True)


def test_reversing_a_graph_inverts_its_edges() -> None:
    assert reverse_graph({"a": [], "b": ["a"], "c": ["a", "b"]}) == {"a": {"b", "c"}, "b": {"c"}, "c": set()}


def test_cancellation_propagates_to_children_only() -> None:
    parent = CancellationToken()
    child, unrelated = CancellationToken(parent), CancellationToken()
    parent.set()
    assert (child.is_set(), unrelated.is_set()) == (True, False)
    other_parent = CancellationToken()
    CancellationToken(other_parent).set()
    assert not other_parent.is_set()
