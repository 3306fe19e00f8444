"""Test which of a member's client URLs the functions use."""

from __future__ import annotations

import pytest

from etcd_resize.model.membership import Member, omit_advertised_name

ADDRESS_URL, NAME_URL = "https://10.0.0.2:2379", "https://etcd.internal:2379"


@pytest.mark.parametrize(
    ("advertised", "own_addresses", "expected"),
    [
        pytest.param((ADDRESS_URL, NAME_URL), ["10.0.0.2"], (ADDRESS_URL,), id="own"),
        pytest.param(
            ("https://0.example:2379", ADDRESS_URL), ["10.0.0.2"], (ADDRESS_URL,), id="sorted first"
        ),
        pytest.param((ADDRESS_URL, NAME_URL), ["10.0.0.3"], (ADDRESS_URL, NAME_URL), id="foreign"),
        pytest.param((ADDRESS_URL, NAME_URL), [], (ADDRESS_URL, NAME_URL), id="before the first join"),
        pytest.param((ADDRESS_URL, NAME_URL), None, (ADDRESS_URL,), id="older caller"),
        pytest.param((NAME_URL,), None, (NAME_URL,), id="only a name"),
        pytest.param((), ["10.0.0.2"], (), id="unstarted"),
    ],
)
def test_only_the_stacks_members_lose_their_name(
    advertised: tuple[str, ...], own_addresses: list[str] | None, expected: tuple[str, ...]
) -> None:
    member = Member(1, "etcd-1", ("https://10.0.0.2:2380",), advertised)
    assert omit_advertised_name(member, own_addresses).client_urls == expected
