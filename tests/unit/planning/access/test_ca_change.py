"""Test which values of TlsAuthorities a cluster accepts next."""

from __future__ import annotations

import pytest

from etcd_resize.errors import Refused
from etcd_resize.planning.access.ca_change import CaHistory, check_is_single_step


@pytest.mark.parametrize(
    ("trusted", "requested", "next_steps"),
    [
        ((1,), (2,), "1,2 first, then 2,1"),
        ((1,), (2, 1), "1,2 first, then 2,1"),
        ((1, 2), (2,), "2,1 first, then 2"),
    ],
)
def test_step_in_which_members_would_distrust_each_other_is_refused(
    trusted: tuple[int, ...], requested: tuple[int, ...], next_steps: str
) -> None:
    with pytest.raises(Refused, match=f"deploy {next_steps}$"):
        check_is_single_step(trusted, requested)


@pytest.mark.parametrize(
    ("trusted", "trusted_by_members", "signers", "retired"),
    [
        pytest.param((2,), (2, 1), (1, 2), [], id="unfinished step"),
        pytest.param((2, 3), (2, 1), (1, 2), [], id="unfinished step with a new CA"),
        pytest.param((2,), (2,), (2,), [1], id="finished step"),
        pytest.param((3, 2), (1, 2), (1, 2, 3), [1], id="outdated state"),
        pytest.param((1,), (1,), (1, 2), [2], id="newer CA that has signed"),
    ],
)
def test_authority_is_retired_unless_the_members_trust_it_in_the_previous_step(
    trusted: tuple[int, ...],
    trusted_by_members: tuple[int, ...],
    signers: tuple[int, ...],
    retired: list[int],
) -> None:
    history = CaHistory(trusted, (1, 2, 3), trusted_by_members, signers)

    assert [number for number in history.used if history.is_retired(number)] == retired
