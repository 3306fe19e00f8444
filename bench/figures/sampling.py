"""Order the methods that a benchmark compares, and summarize their samples. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from statistics import median
from typing import TypedDict, TypeVar

T = TypeVar("T")


class Spread(TypedDict):
    """The median and the range of repeated measurements."""

    median: float
    minimum: float
    maximum: float


def rotate_for_round(methods: Iterable[T], round_number: int) -> list[T]:
    """Return the methods in the order in which they run in a round. The first round has the number 1.

    The methods take turns at going first, because the first one can suffer from the preparation of the benchmark.
    """
    order = list(methods)
    first = (round_number - 1) % len(order)
    return order[first:] + order[:first]


def compute_spread(samples: Iterable[float]) -> Spread:
    """Return the median, the minimum and the maximum of at least one sample."""
    values = sorted(samples)
    return {"median": median(values), "minimum": values[0], "maximum": values[-1]}


def format_spread(spread: Spread, decimals: int = 1) -> str:
    """Format the median, followed by the range in parentheses."""
    return "{median:.{0}f} ({minimum:.{0}f} to {maximum:.{0}f})".format(decimals, **spread)
