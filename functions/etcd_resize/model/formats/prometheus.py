"""Read samples from a page in Prometheus's text format, such as etcd's ``/metrics``.

Such a page has over a thousand lines, so these functions search for one metric instead of parsing all of them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

_FINITE_NUMBER = r"-?[0-9]+(?:\.[0-9]+)?(?:e[+-][0-9]{1,2})?"
_LABEL_PATTERN = re.compile(r'(\w+)="([^"]*)"')


class Sample(NamedTuple):
    """The current value of one series of a metric."""

    labels: Mapping[str, str]
    value: float


def find_samples(page: str, metric: str, **labels: str) -> list[Sample]:
    """Return the samples of a metric that have these labels, and whose values are finite numbers."""
    # A pattern that begins with a literal is much faster than one that begins with an anchor.
    pattern = rf"\n{re.escape(metric)}(?:\{{(.*)\}})? ({_FINITE_NUMBER})$"
    wanted = [f'{name}="{value}"' for name, value in labels.items()]
    return [
        Sample(dict(_LABEL_PATTERN.findall(label_text)), float(number))
        for label_text, number in re.findall(pattern, f"\n{page}", re.MULTILINE)
        if all(label in label_text.split(",") for label in wanted)
    ]


def find_value(page: str, metric: str, **labels: str) -> float | None:
    """Return the sum of the samples that ``find_samples`` returns, or None if there are none."""
    samples = find_samples(page, metric, **labels)
    return sum(sample.value for sample in samples) if samples else None


def find_integer(page: str, metric: str, **labels: str) -> int | None:
    """Return the result of ``find_value`` as an integer."""
    value = find_value(page, metric, **labels)
    return None if value is None else int(value)
