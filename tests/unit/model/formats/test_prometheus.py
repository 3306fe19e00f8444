"""Test the search for samples in Prometheus's text format."""

from __future__ import annotations

from etcd_resize.model.formats.prometheus import find_integer, find_samples

PAGE = """\
quota 2.147483648e+09
# HELP calls The calls.
calls{code="OK",method="Put"} 3
calls{code="Canceled",method="Put"} 1
calls{code="OK",other_method="Put"} 10
calls_total 100
latency NaN
compacted -1"""


def test_only_the_series_with_the_exact_name_and_labels_are_summed() -> None:
    assert (find_integer(PAGE, "calls", method="Put"), find_integer(PAGE, "calls")) == (4, 14)
    assert find_samples(PAGE, "calls", code="Canceled") == [({"code": "Canceled", "method": "Put"}, 1)]


def test_first_and_last_lines_are_found() -> None:
    assert (find_integer(PAGE, "quota"), find_integer(PAGE, "compacted")) == (2**31, -1)


def test_missing_or_undefined_value_is_unknown() -> None:
    assert (find_integer(PAGE, "leases"), find_integer(PAGE, "latency")) == (None, None)
