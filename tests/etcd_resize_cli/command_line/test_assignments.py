"""Test that all subcommands read parameters and paths alike, and that a refusal names the character at fault."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from etcd_resize.errors import Refused
from etcd_resize.etcd.options import parse_etcd_options
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.planning.access import clients, users
from etcd_resize_cli import release_files
from etcd_resize_cli.__main__ import build_parser, main
from etcd_resize_cli.deployment import parameters, release_template
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands.replace import split_parameters_and_members

SUBNETS = "SubnetIds=subnet-a,subnet-b"


@pytest.mark.parametrize(
    ("line", "assignments", "members"),
    [
        ("--all SubnetIds=subnet-a, subnet-b", [SUBNETS], []),
        ("--all SubnetIds=subnet-1 , subnet-2", ["SubnetIds=subnet-1,subnet-2"], []),
        ("etcd-1 SubnetIds=subnet-a ,subnet-b etcd-2", [SUBNETS], ["etcd-1", "etcd-2"]),
        (f"{SUBNETS}, etcd-2", [f"{SUBNETS},"], ["etcd-2"]),
    ],
)
def test_replace_tells_members_from_list_items(line: str, assignments: list[str], members: list[str]) -> None:
    arguments = build_parser().parse_args(["replace", *line.split()])
    assert split_parameters_and_members(arguments) == (assignments, members)


@pytest.mark.parametrize(
    "words", [["SubnetIds=subnet-a,", "subnet-b", "a=b.yaml"], [f"{SUBNETS},", "~/a=b.yaml", "Tls = off"]]
)
def test_user_data_tells_the_file_from_parameters(
    words: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    document = "#cloud-config\n# a\u00a0b\nruncmd: [aws s3 ls]\n"
    (tmp_path / "a=b.yaml").write_text(document, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert main(["user-data", *words, "--region", "eu-west-1"]) == 0
    assert capsys.readouterr().out.startswith(document)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("client add a --folder", "folder"),
        ("client renew a --folder", "folder"),
        ("user add a --root --folder", "folder"),
        ("restart etcd-1 --user-data", "user_data"),
        ("status --config-file", "config_file"),
    ],
)
def test_tilde_is_the_home_folder_unless_the_path_exists_as_written(
    line: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/operator")
    words = f"{line}=~/a".split()
    assert getattr(build_parser().parse_args(words), name) == Path("/home/operator/a")
    Path("~/a").mkdir(parents=True)
    assert getattr(build_parser().parse_args(words), name) == Path("~/a")


@pytest.mark.parametrize(
    "typed",
    [
        'cors="a,b" max-wals=5',
        "max-wals='5' cors='a,b'",
        'max-wals=5 cors="a,b',  # The command removes the last quotation mark.
        '"cors=a,b" "max-wals=5"',
        'cors="a","b", max-wals=5;',
        "cors=\u201ca,b\u201d , max-wals=5",
    ],
)
def test_punctuation_does_not_reach_etcd(typed: str) -> None:
    assert parse_etcd_options(typed) == (("cors", "a,b"), ("max-wals", "5"))
    sent = parameters.parse_assignments([f"EtcdOptions={typed}"], release_template.get_parameter_types())
    assert parse_etcd_options(sent["EtcdOptions"]) == (("cors", "a,b"), ("max-wals", "5"))


@pytest.mark.parametrize("value", [",", '""', "bob's", "*"])
def test_option_value_that_release_0_8_may_have_stored_stays_readable(value: str) -> None:
    assert parse_etcd_options(f"cors={value}") == (("cors", value),)


@pytest.mark.parametrize(
    ("word", "cause"),
    [
        ("RestoreFrom=s3://bucket/my snapshot.db", "RestoreFrom has a space"),
        (
            "RestoreFrom=s3://bucket/café.db",
            "non-ASCII character 'é' (U+00E9 LATIN SMALL LETTER E WITH ACUTE)",
        ),
        ("ExistingTlsBucketKey=bucket/a?", "the character '?'"),
        ("ClusterName=my_etcd", "the character '_'"),
        ("Domain=etcd\u200b.internal", "ZERO WIDTH SPACE"),
        ("SnapshotCopyBucket=Copies", "the character 'C'"),
        ("Cluster\u200bSize=3", "ZERO WIDTH SPACE"),
        ("EtcdOptions=cors=café", "'é'"),
        ("EtcdOptions=max\u2013wals=5", "EN DASH"),
    ],
)
def test_refusal_of_a_parameter_names_the_character(
    word: str, cause: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["user-data", word]) == 1
    assert cause in capsys.readouterr().err


@pytest.mark.ci
@pytest.mark.parametrize("template", ["template.yaml", "role.yaml", "prefix-role.yaml"])
def test_no_character_of_a_valid_value_is_refused(template: str) -> None:
    declarations = release_files.load_template(template)["Parameters"]
    checked = {
        name: entry["AllowedPattern"] for name, entry in declarations.items() if "AllowedPattern" in entry
    }

    @settings(max_examples=10, derandomize=True, suppress_health_check=[*HealthCheck])
    @given(
        st.fixed_dictionaries(
            {
                name: st.from_regex(re.compile(pattern, re.ASCII), fullmatch=True)
                for name, pattern in checked.items()
            }
        )
    )
    def check(values: dict[str, str]) -> None:
        parameters.check_characters(values, declarations)

    check()
    with pytest.raises(CommandError, match="U\\+00E9"):
        parameters.check_characters(dict.fromkeys(checked, "é"), declarations)


def test_pattern_of_a_list_applies_to_each_item() -> None:
    declarations = release_files.load_template("prefix-role.yaml")["Parameters"]
    parameters.check_characters({"Buckets": "first,second"}, declarations)
    with pytest.raises(CommandError, match=r"Buckets has the character '\*'"):
        parameters.check_characters({"Buckets": "first,second/*"}, declarations)


@pytest.mark.parametrize(
    ("prefix", "cause"),
    [
        ('"/service/orders/"', "begins with the character '\"'"),
        ("'/service/orders/'/", 'begins with the character "\'"'),
        ("/service/orders/*", "ends with the character '*'"),
        ("/service/orders/ ", "has a space"),
        ("/service/café/", "has the non-ASCII character 'é'"),
        ("/service/a\tb/", "has the character '\\t'"),
    ],
)
def test_refusal_of_a_prefix_names_the_character(prefix: str, cause: str) -> None:
    with pytest.raises(Refused, match=re.escape(cause)) as refusal:
        users.parse_prefix_access([prefix], [])
    assert str(refusal.value).endswith("like /service/orders/")


@pytest.mark.parametrize("prefix", ["/bob's/", "/ou=a,dc=b/", "{a}/", "orders/"])
def test_unusual_prefix_is_accepted(prefix: str) -> None:
    assert users.parse_prefix_access([prefix], []).writable == (prefix,)


def test_refusal_of_a_name_names_the_character() -> None:
    with pytest.raises(Refused, match="NO-BREAK SPACE"):
        users.plan_add_user("orders\u00a0", None, "password", [], [], [])
    with pytest.raises(Refused, match="has the character '/'"):
        clients.check_new_client_name(ClientRegistry(), "a/b", ())
