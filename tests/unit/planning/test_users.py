"""Test which etcd users and prefixes are refused, and which other users can read the keys of a new user."""

from __future__ import annotations

from base64 import b64decode, b64encode

import pytest

from etcd_resize.errors import Refused
from etcd_resize.planning.users import (
    UserAccount,
    find_root_only_key_ranges,
    get_prefix_and_remaining_range,
    parse_accounts,
    plan_add_user,
    plan_remove_user,
)

RESERVED_NAMES = {"root", "etcd-resize", "etcd-member"}
EXISTING_USERS = [
    UserAccount("orders", ("orders",), ((b"/service/orders/", b"/service/orders0"),)),
    UserAccount("metrics", ("reader",), ((b"\0", b"\xff" * 32),)),
]
ROLES = ["orders", "reader"]


def add_user(name: str, prefix: str, existing: list[UserAccount]) -> list[str]:
    """Plan a new user, and return the names of the other users that can read its keys."""
    return plan_add_user(name, prefix, "secret", existing, ROLES, RESERVED_NAMES)[1]


@pytest.mark.parametrize(
    ("name", "prefix", "reason"),
    [
        (
            "orders",
            "/x/",
            "the user orders exists: choose another name, or run etcd-resize user remove orders first",
        ),
        ("reader", "/x/", "etcd has a role reader"),
        ("etcd-member", "/x/", "the cluster itself uses the name etcd-member"),
        ("or:ders", "/x/", "must be up to 64 letters"),
        ("new", "", "the prefix is empty"),
        ("new", "/service/new", "would also match the keys of /service/new2: end it with a slash"),
        ("new", "/serv ice/", "must be a path without spaces"),
        ("new", "/service/orders/", "contains keys of orders: choose another one"),
        ("new", "/service/", "contains keys of orders: choose another one"),
        ("new", "/", "contains keys of orders, the functions: choose another one"),
    ],
)
def test_a_user_or_prefix_that_is_taken_or_too_wide_is_refused(name: str, prefix: str, reason: str) -> None:
    with pytest.raises(Refused) as refused:
        add_user(name, prefix, EXISTING_USERS[:1])
    assert reason in refused.value.full_message


def test_users_that_can_read_new_prefix_are_reported() -> None:
    assert add_user("new", "/service/orders2/", EXISTING_USERS) == ["metrics"]
    assert add_user("new", "/service/orders/backup/", EXISTING_USERS) == ["metrics", "orders"]


def test_unowned_key_ranges_are_gaps_between_user_prefixes() -> None:
    def decode_keys(*keys: str) -> list[bytes]:
        return [b64decode(key) for key in keys]

    ranges = [decode_keys(*keys) for keys in find_root_only_key_ranges(EXISTING_USERS[:1])]
    assert ranges == [
        [b"\0", b"/etcd-resize/"],
        [b"/etcd-resize0", b"/service/orders/"],
        [b"/service/orders0", b"\xff" * 32],
    ]
    assert find_root_only_key_ranges(EXISTING_USERS) == []
    for key, prefix, next_key in (
        (b"/service/a/leader", "/service/a/", b"/service/a0"),
        (b"/service/a", "/service/a", b"/service/a\0"),
        (b"single", "single", b"single\0"),
    ):
        shown, (begin, _) = get_prefix_and_remaining_range(b64encode(key).decode(), "")
        assert (shown, *decode_keys(begin)) == (prefix, next_key)


def test_shared_role_is_kept_when_user_is_removed() -> None:
    both = [*EXISTING_USERS, UserAccount("more", ("orders",))]
    assert [call for call, _ in plan_remove_user("orders", EXISTING_USERS, ROLES, RESERVED_NAMES)] == [
        "UserDelete",
        "RoleDelete",
    ]
    assert [call for call, _ in plan_remove_user("orders", both, ROLES, RESERVED_NAMES)] == ["UserDelete"]
    for name, reason in (("root", "uses the user root"), ("nobody", "there is no user nobody")):
        with pytest.raises(Refused, match=reason):
            plan_remove_user(name, EXISTING_USERS, ROLES, RESERVED_NAMES)


def test_user_permissions_are_described_as_granted() -> None:
    def build_permission(key: bytes, end: bytes) -> dict[str, str]:
        return {"key": b64encode(key).decode(), "rangeEnd": b64encode(end).decode()}

    role = {
        "perm": [
            build_permission(b"/a/", b"/a0"),
            build_permission(b"one", b""),
            build_permission(b"c", b"x"),
        ]
    }
    answers = [{"roles": ["some"]}, {"roles": ["all"]}, {}, role, {"perm": [build_permission(b"\0", b"\0")]}]
    described = parse_accounts(["first", "second", "third"], ["some", "all"], answers)
    assert [account.access_description for account in described] == [
        "/a/, one, c to x",
        "all keys",
        "nothing",
    ]
