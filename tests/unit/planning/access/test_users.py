"""Test which etcd users and prefixes are refused, and which other users can read the keys of a new user."""

from __future__ import annotations

from base64 import b64decode, b64encode

import pytest

from etcd_resize.errors import Refused
from etcd_resize.planning.access.users import (
    PrefixAccess,
    PrefixUsage,
    UserAccount,
    build_usage_rows,
    compute_usage_by_prefix,
    find_root_only_key_ranges,
    get_changeable_access,
    get_prefix_and_remaining_range,
    parse_accounts,
    parse_prefix_access,
    plan_add_user,
    plan_change_user,
    plan_remove_user,
    select_snapshots_to_measure_growth,
)
from etcd_resize_cli.diagnosis.output.prefixes import MIB, format_prefix_table

RESERVED_NAMES = {"root", "etcd-resize", "etcd-member"}
EXISTING_USERS = [
    UserAccount("orders", ("orders",), ((b"/service/orders/", b"/service/orders0"),)),
    UserAccount("metrics", ("reader",), ((b"\0", b"\xff" * 32),)),
]
ROLES = ["orders", "reader"]


def add_user(name: str, prefix: str, existing: list[UserAccount]) -> list[str]:
    """Plan a new user, and return the names of the other users that can read its keys."""
    return plan_add_user(name, parse_prefix_access([prefix], []), "secret", existing, ROLES, RESERVED_NAMES)[
        1
    ]


@pytest.mark.parametrize(
    ("name", "prefix", "reason"),
    [
        (
            "orders",
            "/x/",
            "the user orders exists: choose another name, or replace its prefixes with etcd-resize user change orders",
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
    assert reason in str(refused.value)


def test_users_that_can_read_new_prefix_are_reported() -> None:
    assert add_user("new", "/service/orders2/", EXISTING_USERS) == ["metrics"]
    assert add_user("new", "/service/orders/backup/", EXISTING_USERS) == ["metrics", "orders"]


@pytest.mark.parametrize(
    ("writable", "read_only", "reason"),
    [
        ([], [], "would have no permissions"),
        (["/a/", ""], [], "the prefix is empty"),
        (["/a/"], [""], "the prefix is empty"),
        ([], ["/b"], "end it with a slash"),
        ([], ["/b\u00e4/"], "in printable ASCII"),
        (["/a/"], ["/a/"], "the keys under /a/ cannot be read-only"),
        (["/b/", "/a/"], ["/a/flags/"], "the prefix /a/ makes them writable"),
    ],
)
def test_invalid_or_contradictory_prefixes_are_refused(
    writable: list[str], read_only: list[str], reason: str
) -> None:
    with pytest.raises(Refused, match=reason):
        parse_prefix_access(writable, read_only)


@pytest.mark.parametrize(
    ("prefix", "spelling"),
    [
        ("/flags/,/config/", "--read-prefix /flags/ --read-prefix /config/"),
        ("/flags/; /config", "--read-prefix /flags/ --read-prefix /config/"),
        ("/flags,/config/", "--read-prefix /flags/ --read-prefix /config/"),
        ("/service/{a,b}/", "--read-prefix /service/a/ --read-prefix /service/b/"),
        ("/flags/*/", "--read-prefix /flags/"),
        ("/service/db[12]/", "--read-prefix /service/"),
    ],
)
def test_list_or_pattern_is_refused_unless_the_user_has_it(prefix: str, spelling: str) -> None:
    with pytest.raises(Refused) as refused:
        parse_prefix_access([], [prefix])

    assert str(refused.value).endswith(f"like {spelling}")
    assert parse_prefix_access([], [prefix], granted=[prefix]).read_only == (prefix,)


def test_change_grants_before_it_downgrades_and_revokes() -> None:
    old = PrefixAccess(("/a/", "/gone/", "/kept/"), ("/up/",))
    new = PrefixAccess(("/a/b/", "/kept/", "/up/"), ("/a/",))

    calls, _ = plan_change_user("app", old, new, [])

    grants = [(fields["perm"]["permType"], b64decode(fields["perm"]["key"])) for _, fields in calls[:-1]]
    assert grants == [("READWRITE", b"/a/b/"), ("READWRITE", b"/up/"), ("READ", b"/a/")]
    assert calls[-1] == ("RoleRevokePermission", {"role": "app", "key": "/gone/", "rangeEnd": "/gone0"})


def test_only_added_or_widened_prefixes_are_checked_against_other_users() -> None:
    writer = PrefixAccess(("/",))
    narrower_writer = PrefixAccess(("/service/",))
    assert plan_change_user("app", writer, writer, EXISTING_USERS) == ([], [])
    assert plan_change_user("app", writer, narrower_writer, EXISTING_USERS)[1] == []

    with pytest.raises(Refused, match="contains keys of orders"):
        plan_change_user("app", PrefixAccess((), ("/service/",)), narrower_writer, EXISTING_USERS)


@pytest.mark.parametrize(
    ("accounts", "reason"),
    [
        ([], "there is no user app"),
        (EXISTING_USERS, "there is no user app"),
        ([UserAccount("app", ("app",), ((b"/a/", b"/c0"),))], "are not as"),
        ([UserAccount("app", ("root",))], "is an administrator"),
        ([UserAccount("app", ("app",)), UserAccount("more", ("app",))], "also belongs to more"),
        ([UserAccount("app", ("app", "extra"))], "are not as"),
        ([UserAccount("app", ("app",), ((b"/key", b"/key\0"),))], "are not as"),
        ([UserAccount("app", ("app",), ((b"/a/", b"/a0"),), has_write_only_range=True)], "are not as"),
    ],
)
def test_user_with_other_roles_cannot_be_changed(accounts: list[UserAccount], reason: str) -> None:
    with pytest.raises(Refused, match=reason):
        get_changeable_access("app", accounts, RESERVED_NAMES)


def test_user_that_the_cluster_needs_cannot_be_changed() -> None:
    account = UserAccount("etcd-member", ("etcd-member",), ((b"/a/", b"/a0"),))

    with pytest.raises(Refused, match="the cluster itself uses"):
        get_changeable_access("etcd-member", [account], RESERVED_NAMES)


@pytest.mark.parametrize(
    ("permission", "is_write_only"), [("READ", False), ("READWRITE", False), ("WRITE", True)]
)
def test_permission_to_write_without_reading_is_recognized(permission: str, *, is_write_only: bool) -> None:
    role = {"perm": [{"permType": permission, "key": b64encode(b"/a").decode()}]}

    (account,) = parse_accounts(["app"], ["app"], [{"roles": ["app"]}, role])

    assert account.has_write_only_range == is_write_only


def test_each_prefix_is_granted_once_with_its_own_permission() -> None:
    access = parse_prefix_access(["/a/", "/service/new/", "/a/"], ["/service/", "/service/"])

    calls, others = plan_add_user("new", access, "secret", EXISTING_USERS[:1], ROLES, RESERVED_NAMES)

    permissions = [fields["perm"] for name, fields in calls if name == "RoleGrantPermission"]
    assert [(permission["permType"], b64decode(permission["key"])) for permission in permissions] == [
        ("READWRITE", b"/a/"),
        ("READWRITE", b"/service/new/"),
        ("READ", b"/service/"),
    ]
    assert others == ["orders"]


def test_administrator_gets_only_the_role_root() -> None:
    calls, _ = plan_add_user("admin", None, "secret", EXISTING_USERS, ROLES, RESERVED_NAMES)

    assert calls == [
        ("UserAdd", {"name": "admin", "password": "secret"}),
        ("UserGrantRole", {"user": "admin", "role": "root"}),
    ]


def test_second_prefix_cannot_take_the_keys_of_another_user() -> None:
    access = parse_prefix_access(["/a/", "/service/orders/"], [])

    with pytest.raises(Refused, match="contains keys of orders"):
        plan_add_user("new", access, "secret", EXISTING_USERS[:1], ROLES, RESERVED_NAMES)


def test_read_only_user_owns_no_keys() -> None:
    flags_reader = UserAccount("reader", ("reader",), read_only_ranges=((b"/flags/", b"/flags0"),))

    assert add_user("new", "/flags/", [flags_reader]) == ["reader"]
    assert find_root_only_key_ranges([flags_reader]) == find_root_only_key_ranges([])


def test_range_that_another_role_makes_writable_is_not_listed_as_read_only() -> None:
    account = UserAccount("app", (), ((b"/a/", b"/a0"),), ((b"/a/b/", b"/a/b0"), (b"/c/", b"/c0")))

    assert account.access_description == "/a/, /c/ (read-only)"


@pytest.mark.parametrize(
    ("read_only", "description"),
    [((b"a", b"d"), "a to d"), ((b"d", b"z"), "d to z")],
    ids=["before", "after"],
)
def test_read_only_range_that_reaches_beyond_a_writable_one_is_listed(
    read_only: tuple[bytes, bytes], description: str
) -> None:
    account = UserAccount("app", (), ((b"c", b"x"),), (read_only,))

    assert account.access_description == f"c to x, {description} (read-only)"


def test_permission_without_a_type_is_read_only() -> None:
    permission = {"key": b64encode(b"/a/").decode(), "rangeEnd": b64encode(b"/a0").decode()}

    (account,) = parse_accounts(["app"], ["reader"], [{"roles": ["reader"]}, {"perm": [permission]}])

    assert (account.writable_ranges, account.read_only_ranges) == ((), ((b"/a/", b"/a0"),))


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
        return {"key": b64encode(key).decode(), "rangeEnd": b64encode(end).decode(), "permType": "READWRITE"}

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


# Test the calculation of storage usage per key prefix, and which snapshots are compared for it.


SNAPSHOT_PREFIX = "s3://bucket/etcd/snapshots"


def test_a_prefix_is_the_first_two_levels_and_a_deleted_key_still_takes_space() -> None:
    revisions = [
        (b"/service/orders/leader", 100, False),
        (b"/service/orders/leader", 100, False),
        (b"/service/orders/members/a", 100, False),
        (b"/service/orders/members/a", 20, True),
        (b"/service/orders2/leader", 50, False),
        (b"/service/initialized", 7, False),
        (b"single", 5, False),
    ]
    assert compute_usage_by_prefix(revisions) == {
        "/service/orders/": PrefixUsage(keys=1, revisions=4, size=320),
        "/service/orders2/": PrefixUsage(keys=1, revisions=1, size=50),
        "/service/": PrefixUsage(keys=1, revisions=1, size=7),
        "": PrefixUsage(keys=1, revisions=1, size=5),
    }


def test_prefixes_are_sorted_by_size_and_show_growth_including_deleted_ones() -> None:
    now = {"/a/": PrefixUsage(1, 1, 2 * MIB), "/b/": PrefixUsage(2, 9, 3 * MIB)}
    earlier = {"/b/": PrefixUsage(1, 1, MIB), "/gone/": PrefixUsage(1, 1, MIB)}
    table_rows = build_usage_rows(now, earlier)
    assert [(row[0], row[4] // MIB) for row in table_rows] == [("/b/", 2), ("/a/", 2), ("/gone/", -1)]
    assert list(format_prefix_table(table_rows, ["today", "yesterday"])) == [
        "prefix  keys  revisions     size    growth",
        "/b/        2          9  3.0 MiB  +2.0 MiB",
        "/a/        1          1  2.0 MiB  +2.0 MiB",
        "/gone/     0          0  0.0 MiB  -1.0 MiB",
        "\nSnapshot of today. The growth is since yesterday.",
    ]


@pytest.mark.parametrize(
    ("names", "compared"),
    [
        ([], []),
        (["20261222T000000Z-r9-a.db"], [0]),
        (["20261220T000000Z-r7-a.db", "20261221T000000Z-r8-a.db", "20261222T000000Z-r9-a.db"], [2, 1]),
        (["20261221T220000Z-r7-a.db", "20261221T230000Z-r8-a.db", "20261222T000000Z-r9-a.db"], [2, 0]),
        (["last-20261220T000000Z-r7-a.db", "20261222T000000Z-r9-a.db"], [1]),
    ],
    ids=["none", "one", "a day before", "the oldest", "of an earlier cluster"],
)
def test_the_newest_snapshot_is_compared_with_one_that_is_a_day_older(
    names: list[str], compared: list[int]
) -> None:
    uris = [f"{SNAPSHOT_PREFIX}/{name}" for name in names]
    assert [uri for _, uri in select_snapshots_to_measure_growth(uris)] == [uris[place] for place in compared]


def test_non_utf_8_prefixes_remain_distinct() -> None:
    assert [*compute_usage_by_prefix([(b"/\xfe/a", 1, False), (b"/\xff/a", 1, False)])] == [
        "/\\xfe/",
        "/\\xff/",
    ]
