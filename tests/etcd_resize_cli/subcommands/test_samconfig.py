"""Test what `etcd-resize samconfig` prints and saves. tests/stack deploys its environments with the real sam."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import tomllib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from botocore.exceptions import ClientError

from etcd_resize.aws import format_tags
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.roles import ServiceRole
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.s3 import uploads
from etcd_resize_cli.deployment import sam_environment
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.samconfig import writer
from playground.host.tools import ROOT
from scripts.history import LATEST_RELEASE, read_release_files
from tests.support.checkout.sam_settings import read_with_sam

SHIPPED = (ROOT / "samconfig.toml").read_text(encoding="utf-8")
ROLE = ServiceRole("arn:role", "arn:boundary", roles.get_bundled_role_revision(), "arn:roles")
PREFIX_ROLE = replace(ROLE, prefix="orders")
DEFAULT_ROLE = replace(ROLE, prefix="etcd")
DEFAULT_ROLE_BUCKET = "etcd-etcd-resize-123456789012-eu-west-1"
UPLOAD_SETTINGS_OF_0_20 = f'resolve_s3 = false\ns3_bucket = "{DEFAULT_ROLE_BUCKET}"\ns3_prefix = "etcd"'
SAM_BUCKET_SETTINGS = {"resolve_s3": True, "s3_prefix": "etcd"}
TAGS = {"team": "data bases", "cost center": "42", "empty": ""}
STACK = Stack(
    "etcd",
    "arn:etcd",
    "UPDATE_COMPLETE",
    {"ClusterSize": "5", "VpcId": "vpc-1", "Members": "green", "PermissionsBoundary": "arn:boundary"},
    {},
    {"RoleARN": "arn:own-role", "Tags": format_tags(TAGS), "NotificationARNs": ["arn:topic"]},
)
NEW_PARAMETERS = ["ClusterSize=3", "VpcId=vpc-1", "PermissionsBoundary=arn:boundary"]

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the shipped samconfig.toml, copied into the current folder."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "samconfig.toml").write_text(SHIPPED, encoding="utf-8")
    return tmp_path / "samconfig.toml"


@pytest.fixture
def run(file: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Return a function that runs the command in a fake account, and returns its exit status and its output."""
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION"):
        monkeypatch.setenv(name, "eu-west-1")
    monkeypatch.setattr(sam_environment, "require_project_stack", lambda *_: None)
    monkeypatch.setattr(sam_environment, "describe_added_resources", lambda *_: "")
    monkeypatch.setattr(networks, "choose_network_parameters", lambda *_: ({"VpcId": "vpc-1"}, []))
    monkeypatch.setattr(preflight, "collect_preflight_warnings", lambda *_: [])
    monkeypatch.setattr(uploads, "ensure_upload_bucket", lambda *arguments: f"{arguments[-1]}-uploads")
    monkeypatch.setattr(roles, "list_role_prefixes", lambda _: [])

    def run_command(
        *words: str, stack: Stack | None = None, role: ServiceRole | None = ROLE
    ) -> tuple[int, str, str]:
        monkeypatch.setattr(sam_environment, "find_stack", lambda *_: stack)
        monkeypatch.setattr(roles, "find_role_for_stack", lambda *_: role)
        return main(["samconfig", *words]), *capsys.readouterr()

    return run_command


def parse_settings(text: str, environment: str = "default") -> Any:
    sections = tomllib.loads(text)[environment]
    return sections.get("global", {}).get("parameters", {}) | sections["deploy"]["parameters"]


@pytest.mark.parametrize("status", ["", "REVIEW_IN_PROGRESS", "ROLLBACK_COMPLETE", "CREATE_FAILED"])
def test_stack_that_was_never_created_gets_the_network_and_the_boundary(
    run: Run, file: Path, status: str
) -> None:
    _, printed, notes = run("--tag", "team=data", stack=replace(STACK, status=status) if status else None)
    assert parse_settings(printed) == {
        "stack_name": "etcd",
        "region": "eu-west-1",
        "role_arn": "arn:role",
        "capabilities": "CAPABILITY_IAM CAPABILITY_AUTO_EXPAND",
        "resolve_s3": True,
        "fail_on_empty_changeset": False,
        "tags": ["team=data"],
        "parameter_overrides": NEW_PARAMETERS,
    }
    assert ("run etcd-resize delete" in notes) == (status in {"ROLLBACK_COMPLETE", "CREATE_FAILED"})
    assert file.read_text(encoding="utf-8") == SHIPPED


@pytest.mark.integration
def test_sam_reads_the_role_tags_topics_and_only_the_size_of_an_existing_stack(run: Run, file: Path) -> None:
    file.write_text(run(stack=STACK)[1], encoding="utf-8")
    (settings,) = read_with_sam(file.parent, [[]])
    assert settings["parameter_overrides"] == {"ClusterSize": "5"}
    assert (settings["role_arn"], settings["tags"]) == ("arn:own-role", TAGS)
    assert settings["notification_arns"] == ["arn:topic"]


def test_existing_stack_without_the_boundary_does_not_get_the_role(run: Run) -> None:
    _, printed, notes = run(stack=replace(STACK, parameters={"ClusterSize": "1"}, options={}))
    assert "role_arn" not in parse_settings(printed)
    assert "The next etcd-resize deploy gives it the role" in notes


def test_shipped_file_sets_no_parameter_until_its_list_is_uncommented() -> None:
    assert "parameter_overrides" not in parse_settings(SHIPPED), "it would resize a running stack"
    uncommented = re.sub(r"(?m)^# (?=parameter_overrides| |\])", "", SHIPPED)
    names = [item.partition("=")[0] for item in parse_settings(uncommented)["parameter_overrides"]]
    assert names == ["ClusterSize", "VpcId", "SubnetIds", "RouteTableIds", "ClientCidr"]


def test_only_the_size_is_filled_in_in_the_commented_list() -> None:
    """A value that looks complete stays, although it may not fit the user's VPC."""
    items = re.findall(r'(?m)^# +"(.+?)",', SHIPPED)
    assert [item for item in items if "..." not in item] == ["ClusterSize=3"]


def test_save_of_another_environment_keeps_the_commented_list(run: Run, file: Path) -> None:
    assert run("--save", "--config-env", "prod", "--stack", "prod")[0] == 0
    assert writer.OVERRIDES_PLACEHOLDER in file.read_text(encoding="utf-8")


def test_save_replaces_the_commented_list(run: Run, file: Path) -> None:
    run("--save")
    saved = file.read_text(encoding="utf-8")
    assert parse_settings(saved)["parameter_overrides"] == NEW_PARAMETERS
    assert "#" not in saved.partition("\n[default.deploy.parameters]\n")[2]


def test_save_keeps_a_commented_list_that_the_user_has_edited(run: Run, file: Path) -> None:
    file.write_text(SHIPPED.replace("vpc-...", "vpc-mine"), encoding="utf-8")
    assert run("--save")[0] == 0
    assert "vpc-mine" in file.read_text(encoding="utf-8")


def run_git(*arguments: str) -> None:
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *identity, *arguments], check=True, capture_output=True)


@pytest.mark.parametrize("role", [ROLE, DEFAULT_ROLE, PREFIX_ROLE], ids=lambda role: role.name)
def test_git_merges_the_shipped_file_into_a_saved_file_of_a_release(
    run: Run, file: Path, role: ServiceRole
) -> None:
    released = read_release_files(LATEST_RELEASE)["samconfig.toml"]
    run_git("init")
    for text in (released, SHIPPED):
        file.write_text(text, encoding="utf-8")
        run_git("add", file.name)
        run_git("commit", "--allow-empty", "--message", "release")
    run_git("tag", "new")
    run_git("reset", "--hard", "HEAD~")

    # Each release's `--save` removes the commented list of that release.
    file.write_text(re.sub(r"(?ms)^# For a new stack without.*?^# \]\n", "", released), encoding="utf-8")
    assert run("--save", role=role)[0] == 0
    saved = parse_settings(file.read_text(encoding="utf-8"))

    run_git("merge", "--autostash", "new")
    assert parse_settings(file.read_text(encoding="utf-8")) == saved


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_save_keeps_every_line_and_is_idempotent(run: Run, file: Path, newline: str) -> None:
    before = f'{SHIPPED}parameter_overrides = "ClusterSize=3" # mine\n'.replace("\n", newline).encode()
    file.write_bytes(before)
    file.chmod(0o640)
    status, _, notes = run("--save")
    saved = file.read_bytes()
    expected = (
        before.decode().replace('"etcd"', f'"etcd"{newline}region = "eu-west-1"')
        + f'role_arn = "arn:role"{newline}'
    )
    assert (status, saved.decode(), file.stat().st_mode & 0o777) == (0, expected, 0o640)
    assert "was kept, although it lacks VpcId=vpc-1 PermissionsBoundary=arn:boundary" in notes
    assert "Nothing was saved, because --save keeps the values" in run("--save")[1]
    assert file.read_bytes() == saved


@pytest.mark.parametrize(
    ("upload_setting", "role", "expected"),
    [
        (
            "resolve_s3 = true",
            PREFIX_ROLE,
            {"resolve_s3": False, "s3_bucket": "orders-uploads", "s3_prefix": "etcd"},
        ),
        ('s3_bucket = "mine"', PREFIX_ROLE, {"s3_bucket": "mine", "s3_prefix": "etcd"}),
        ('s3_bucket = "mine"', ROLE, {"s3_bucket": "mine", "s3_prefix": "etcd"}),
        ('s3_bucket = "mine"\ns3_prefix = ""', ROLE, {"s3_bucket": "mine", "s3_prefix": "etcd"}),
        ('s3_bucket = "mine"\ns3_prefix = "a"', PREFIX_ROLE, {"s3_bucket": "mine", "s3_prefix": "a"}),
        ("", ROLE, {"resolve_s3": True}),
        (
            'resolve_s3 = true\ns3_bucket = "orders-uploads"\ns3_prefix = "a"',
            PREFIX_ROLE,
            {"resolve_s3": False, "s3_bucket": "orders-uploads", "s3_prefix": "a"},
        ),
        ("resolve_s3 = true", DEFAULT_ROLE, SAM_BUCKET_SETTINGS),
        ('resolve_s3 = true\ns3_prefix = "a"', DEFAULT_ROLE, SAM_BUCKET_SETTINGS),
        ('resolve_s3 = true\ns3_prefix = "etcd/etcd"', DEFAULT_ROLE, SAM_BUCKET_SETTINGS),
        ('s3_prefix = "etcd-a/b"', DEFAULT_ROLE, {"resolve_s3": True, "s3_prefix": "etcd-a/b"}),
        ('s3_bucket = "mine"\ns3_prefix = "a"', DEFAULT_ROLE, {"s3_bucket": "mine", "s3_prefix": "a"}),
        (UPLOAD_SETTINGS_OF_0_20, DEFAULT_ROLE, SAM_BUCKET_SETTINGS),
        (UPLOAD_SETTINGS_OF_0_20.replace("false", "true"), DEFAULT_ROLE, SAM_BUCKET_SETTINGS),
        (UPLOAD_SETTINGS_OF_0_20.replace('"etcd"', '"prod"'), DEFAULT_ROLE, SAM_BUCKET_SETTINGS),
    ],
)
def test_save_replaces_only_upload_settings_that_are_unsafe_or_would_fail(
    run: Run, file: Path, upload_setting: str, role: ServiceRole, expected: dict[str, object]
) -> None:
    file.write_text(SHIPPED.replace("resolve_s3 = true", upload_setting), encoding="utf-8")
    assert run("--save", role=role)[0] == 0
    settings = parse_settings(file.read_text(encoding="utf-8"))
    assert {key: value for key, value in settings.items() if "s3" in key} == expected


@pytest.mark.parametrize("content", [SHIPPED, None, '[prod.global.parameters]\nprofile = "" # none\n'])
def test_save_creates_an_environment_or_a_file(run: Run, file: Path, content: str | None) -> None:
    file.unlink()
    if content:
        file.write_text(content, encoding="utf-8")
    assert run("--save", "--config-env", "prod", "--stack", "orders-prod", role=PREFIX_ROLE)[0] == 0
    saved = file.read_text(encoding="utf-8")
    assert (content or "") in saved
    assert {"stack_name", "region"} <= {*tomllib.loads(saved)["prod"]["global"]["parameters"]}
    assert tomllib.loads(saved)["version"] == writer.FORMAT_VERSION
    assert "RolePrefix=orders" in parse_settings(saved, "prod")["parameter_overrides"]
    assert parse_settings(run("--config-env", "prod")[1], "prod")["stack_name"] == "orders-prod"


@pytest.mark.parametrize(
    ("addition", "words", "account", "reason"),
    [
        ("", ["--stack", "other"], {}, "Add --config-env"),
        ('region = "us-east-1"\n', [], {}, "Add --config-env"),
        ('profile = "prod"\n', [], {}, "Add --config-env"),
        ('stack_name = "other"\n', ["--stack", "other"], {}, "[default.global.parameters]"),
        ("", ["--config-env", "prod"], {}, "needs a name and a stack"),
        ("", ["--config-env", "", "--stack", "other"], {}, "needs a name and a stack"),
        ("", [], {"role": None}, "run etcd-resize role"),
        ("", [], {"role": replace(ROLE, revision=1)}, "run etcd-resize role"),
        ("", [], {"stack": replace(STACK, status="UPDATE_IN_PROGRESS")}, "is changing the stack"),
        ("", ["vpc-2"], {"stack": STACK}, "vpc-2"),
        ('parameter_overrides = "VpcId=vpc-1"\n', ["vpc-2"], {}, "has VpcId=vpc-1, and not vpc-2"),
        ("", ["--config-env", "a", "--stack", "my_stack"], {}, "cannot be the name of a stack"),
        ("", ["--config-env", "a", "--stack", "a" * 53], {}, "cannot be the name of a stack"),
        ("", ["--config-env", "version", "--stack", "a"], {}, "choose another --config-env"),
        ("broken\n", [], {}, "cannot read samconfig.toml"),
    ],
)
def test_refused_save_changes_nothing(
    run: Run, file: Path, addition: str, words: list[str], account: dict[str, Any], reason: str
) -> None:
    file.write_text(SHIPPED + addition, encoding="utf-8")
    status, printed, notes = run("--save", *words, **account)
    assert (status, printed, file.read_text(encoding="utf-8")) == (1, "", SHIPPED + addition)
    assert reason in notes


def test_broken_file_does_not_prevent_printing(run: Run, file: Path) -> None:
    file.write_text("broken", encoding="utf-8")
    assert parse_settings(run()[1])["parameter_overrides"] == NEW_PARAMETERS


def test_yaml_file_gets_yaml_and_is_neither_edited_nor_hidden_by_a_toml_file(run: Run, file: Path) -> None:
    file.rename(file.with_suffix(".yaml")).write_text("version: 0.1\n", encoding="utf-8")
    assert "edits only TOML files" in run("--save")[2]
    assert not file.exists()
    assert (
        yaml.safe_load(run()[1])["default"]["deploy"]["parameters"]["parameter_overrides"] == NEW_PARAMETERS
    )


def format_environment(name: str, **settings: str) -> str:
    return f"\n[{name}.deploy.parameters]\n" + "".join(
        f'{key} = "{value}"\n' for key, value in settings.items()
    )


@pytest.mark.parametrize(
    ("other", "warning"),
    [
        ({"s3_prefix": "orders-prod"}, "the environments prod and test share an s3_prefix"),
        ({"s3_prefix": "orders-prod/test"}, "the environments prod and test share an s3_prefix"),
        ({}, "samconfig --save --config-env test"),
        ({"s3_prefix": "orders-prod-2"}, ""),
        ({"s3_prefix": "orders-prod", "s3_bucket": "elsewhere"}, ""),
        ({"s3_prefix": "orders-prod", "stack_name": "orders-prod", "region": "eu-west-1"}, ""),
    ],
)
def test_save_gives_an_old_environment_its_own_folder_and_warns_about_shared_ones(
    run: Run, file: Path, other: dict[str, str], warning: str
) -> None:
    prod = {"stack_name": "orders-prod", "s3_bucket": "orders-uploads"}
    test = prod | {"stack_name": "orders-test"} | other
    file.write_text(SHIPPED + format_environment("prod", **prod) + format_environment("test", **test))
    status, _, notes = run("--save", "--config-env", "prod", role=PREFIX_ROLE)
    assert (status, parse_settings(file.read_text(), "prod")["s3_prefix"]) == (0, "orders-prod")
    assert [warning in line for line in notes.splitlines()] == ([True] if warning else [])


def build_stack(role: ServiceRole) -> Stack:
    """Return a stack that was created with this role."""
    parameters = {**STACK.parameters, "RolePrefix": role.prefix}
    return replace(STACK, parameters=parameters, options={"RoleARN": role.arn})


@pytest.mark.parametrize(
    ("role", "exists", "is_warned"),
    [(PREFIX_ROLE, False, False), (PREFIX_ROLE, True, True), (DEFAULT_ROLE, True, False)],
)
def test_save_warns_about_sam_delete_only_if_an_existing_stack_gets_a_bucket(
    run: Run, role: ServiceRole, *, exists: bool, is_warned: bool
) -> None:
    status, _, notes = run("--save", stack=build_stack(role) if exists else None, role=role)
    assert (status, "sam delete can delete files" in notes) == (0, is_warned)


@pytest.fixture
def file_of_0_20(file: Path) -> Path:
    """Return a file with the upload settings that release 0.20 has saved for the stacks etcd and etcd-dev."""
    production = SHIPPED.removesuffix("\n").rpartition("resolve_s3 = true")
    development = format_environment(
        "dev", stack_name="etcd-dev", s3_bucket=DEFAULT_ROLE_BUCKET, s3_prefix="etcd-dev"
    )
    file.write_text(f"{production[0]}{UPLOAD_SETTINGS_OF_0_20}{production[2]}\n{development}")
    return file


def test_save_moves_each_environment_of_0_20_to_the_bucket_of_sam(run: Run, file_of_0_20: Path) -> None:
    """Regression: with s3_bucket, sam delete --stack-name of a trial deleted the code of production."""
    file = file_of_0_20.rename("other.toml")
    stack = build_stack(DEFAULT_ROLE)

    _, printed, notes = run("--save", "--config-file", file.name, stack=stack, role=DEFAULT_ROLE)

    assert re.search(r"update their policies.*\n  etcd-resize .*role .*--policy deploy", printed)
    assert "s3_bucket" not in parse_settings(file.read_text())
    assert "the environment dev still has s3_bucket" in notes

    _, *advised_words = shlex.split(notes.rpartition("Run ")[2])
    advised_words.remove("samconfig")
    status, _, notes = run(*advised_words, stack=stack, role=DEFAULT_ROLE)

    assert (status, notes, "s3_bucket" in file.read_text()) == (0, "", False)
    assert parse_settings(file.read_text(), "dev")["s3_prefix"] == "etcd-dev"
    assert "lacks no setting" in run(*advised_words, stack=stack, role=DEFAULT_ROLE)[1]


def test_save_removes_the_bucket_from_the_global_section_too(run: Run, file_of_0_20: Path) -> None:
    header = "[default.global.parameters]\n"
    text = file_of_0_20.read_text().replace(header, f'{header}s3_bucket = "{DEFAULT_ROLE_BUCKET}"\n')
    file_of_0_20.write_text(text)

    assert run("--save", role=DEFAULT_ROLE)[0] == 0
    assert "s3_bucket" not in parse_settings(file_of_0_20.read_text())


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_save_prints_the_comment_of_a_removed_setting_but_not_the_shipped_list(
    run: Run, file_of_0_20: Path, line_end: str
) -> None:
    text = re.sub(r"(?m)^s3_bucket = .*", r"\g<0>  # Ask Ada.", file_of_0_20.read_text())
    file_of_0_20.write_text(text, newline=line_end)

    status, _, notes = run("--save", role=DEFAULT_ROLE)

    assert status == 0
    assert writer.OVERRIDES_PLACEHOLDER in text
    assert writer.OVERRIDES_PLACEHOLDER not in file_of_0_20.read_text()
    assert re.findall(r"this comment was removed from .*?: (.*)", notes) == ["# Ask Ada."]


def test_save_keeps_the_file_of_0_20_until_the_role_can_read_the_bucket_of_sam(
    run: Run, file_of_0_20: Path
) -> None:
    before = file_of_0_20.read_text()

    status, _, notes = run("--save", stack=build_stack(DEFAULT_ROLE), role=replace(DEFAULT_ROLE, revision=38))

    assert (status, file_of_0_20.read_text()) == (1, before)
    assert "the operators' policies" in notes
    assert "run etcd-resize role" in notes


def test_save_keeps_the_bucket_of_a_stack_that_has_a_role_of_its_own(run: Run, file_of_0_20: Path) -> None:
    stack = replace(build_stack(DEFAULT_ROLE), options={"RoleARN": "arn:own-role"})

    assert run("--save", stack=stack, role=DEFAULT_ROLE)[0] == 0
    assert parse_settings(file_of_0_20.read_text())["s3_bucket"] == DEFAULT_ROLE_BUCKET


@pytest.mark.parametrize(
    ("words", "environment", "stack"),
    [([], "orders-etcd", "orders-etcd"), (["--config-env", "prod", "--stack", "db"], "prod", "orders-db")],
)
def test_account_with_only_a_prefix_role_gets_a_line_that_saves_an_environment(
    run: Run, file: Path, monkeypatch: pytest.MonkeyPatch, words: list[str], environment: str, stack: str
) -> None:
    monkeypatch.setattr(roles, "list_role_prefixes", lambda _: ["orders"])
    status, _, notes = run("--save", "--tag", "team=a b", *words, role=None)
    assert (status, file.read_text(encoding="utf-8")) == (1, SHIPPED)
    assert " role" not in notes.replace("service roles", "")
    monkeypatch.setattr(roles, "find_role_for_stack", lambda *_: PREFIX_ROLE)
    assert main(shlex.split(notes.splitlines()[-1])[1:]) == 0
    settings = parse_settings(file.read_text(encoding="utf-8"), environment)
    assert (settings["stack_name"], settings["s3_prefix"], settings["tags"]) == (stack, stack, ["team=a b"])


def test_operator_who_may_not_list_roles_is_told_about_prefixes(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(_: object) -> list[str]:
        raise ClientError({"Error": {"Code": "AccessDenied"}}, "ListRoles")

    monkeypatch.setattr(roles, "list_role_prefixes", deny)
    assert "To use a role with a prefix, add --config-env" in run("--save", role=None)[2]


def test_chosen_size_is_no_missing_setting_but_another_accounts_role_is(run: Run, file: Path) -> None:
    run("--save")
    file.write_text(file.read_text().replace("ClusterSize=3", "ClusterSize=7"))
    _, printed, notes = run("--save")
    assert (printed.splitlines()[0], notes) == (
        "The environment default of samconfig.toml lacks no setting.",
        "",
    )
    _, printed, notes = run("--save", stack=replace(STACK, options={"RoleARN": "arn:own-role"}))
    assert "lacks no setting" not in printed
    assert "changes ClusterSize from 5 to 7" in notes
    assert "although it lacks arn:own-role" in notes


@pytest.mark.parametrize("environment", ["default", "prod"])
def test_save_leaves_a_comment_above_its_table(run: Run, file: Path, environment: str) -> None:
    tables = [
        '\n# Production\n[prod.global.parameters]\nstack_name = "etcd"\n',
        "\n# Staging\n[staging.global]\n",
    ]
    file.write_text(SHIPPED + "".join(tables))
    assert run("--save", "--config-env", environment)[0] == 0
    assert all(table in file.read_text() for table in tables)
    assert parse_settings(file.read_text(), environment)["role_arn"] == "arn:role"


@pytest.mark.parametrize(
    ("encoding", "cause"),
    [
        ("utf-8-sig", "begins with a byte order mark"),
        ("utf-16", "is not UTF-8 at line 1"),
        ("utf-16-le", "is not UTF-8 at line 1"),
        ("latin-1", "is not UTF-8 at line 1"),
    ],
)
def test_save_keeps_a_file_that_sam_cannot_decode(run: Run, file: Path, encoding: str, cause: str) -> None:
    content = f"# Köln\n{SHIPPED}".encode(encoding)
    file.write_bytes(content)
    assert cause in run("--save")[2]
    assert file.read_bytes() == content


def test_save_does_not_replace_a_read_only_file(
    run: Run, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda _, mode: mode != os.W_OK)  # root may write to any file.
    assert "is read-only" in run("--save")[2]
    assert file.read_text(encoding="utf-8") == SHIPPED


def test_parameter_is_not_taken_for_a_vpc(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        run("--save", "ClusterSize=5")
    assert "This command takes no stack parameters" in capsys.readouterr().err


def test_top_level_setting_is_not_taken_for_an_environment(run: Run, file: Path) -> None:
    file.write_text(f"owner = 1\n{SHIPPED}", encoding="utf-8")
    assert "owner is a setting" in run("--save", "--config-env", "owner", "--stack", "a")[2]


def test_new_environment_in_another_file_is_advised_with_that_file(run: Run) -> None:
    status, output, _ = run(
        "--save", "--config-file", "other.toml", "--config-env", "prod", "--stack", "prod"
    )
    assert status == 0
    assert "add --config-file other.toml --config-env prod to each command" in output


@pytest.mark.parametrize("unparsed_text", ["", " stray words"])
@pytest.mark.parametrize("words", [(), ("--save",)])
def test_file_of_a_guided_deployment_causes_a_warning_only_for_its_stack(
    run: Run, file: Path, words: tuple[str, ...], unparsed_text: str
) -> None:
    overrides = f'ClusterSize="5" AutomaticReplacement="" SnapshotRetentionDays="14"{unparsed_text}'
    file.write_text(f"{SHIPPED}parameter_overrides = '{overrides}'\n", encoding="utf-8")
    status, _, notes = run(*words, stack=STACK)
    assert (status, notes.count("--guided")) == (0, 1)
    assert "SnapshotRetentionDays may already have been reset" in notes
    assert "--guided" not in run("--stack", "other")[2]


def test_saved_file_with_a_replacement_marker_causes_no_warning(run: Run, file: Path) -> None:
    run("--save")
    saved = file.read_text(encoding="utf-8")
    file.write_text(saved.replace("ClusterSize=3", "ClusterSize=3 Replace1=green"), encoding="utf-8")
    assert run("--save")[2] == ""


@pytest.mark.parametrize("stack", [None, STACK])
def test_invalid_size_causes_a_warning_instead_of_the_promise_of_a_resize(
    run: Run, file: Path, stack: Stack | None
) -> None:
    file.write_text(f'{SHIPPED}parameter_overrides = "ClusterSize=five"\n', encoding="utf-8")
    status, _, notes = run("--save", stack=stack)
    assert (status, "changes ClusterSize" in notes) == (0, False)
    assert "ClusterSize must be one of 1, 2, 3, 4, 5, 6, 7, and not 'five'" in notes


@pytest.mark.parametrize("words", [[], ["--save"]])
def test_parameter_that_sam_would_ignore_gets_a_warning(run: Run, file: Path, words: list[str]) -> None:
    file.write_text(SHIPPED + 'parameter_overrides = "ClusterSize=5 AlarmTopicARN=arn:topic"\n')
    status, _, notes = run(*words, stack=STACK)
    assert (status, notes.count("sam ignores")) == (0, 1)
    assert "there is no parameter AlarmTopicARN: do you mean AlarmTopicArn?" in notes
