"""Test that the interface check reports exactly the promised names and values that this checkout lacks."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.model.previous_release import PREVIOUS_RELEASE_NAME
from playground.host.tools import ROOT
from scripts.history import list_releases, read_release_files
from scripts.interface import files
from scripts.interface.__main__ import (
    PROMISED_FILE,
    USER_PAGE_PATTERN,
    find_backward_incompatible_changes,
    list_new_interface_entries,
    parse_public_interface_baseline,
)
from scripts.interface.names import extract_code_names, extract_declared_names, is_value_accepted

pytestmark = pytest.mark.system_python

CHECKOUT_FILES = files.read_checkout_files()
PROMISED_INTERFACE_TEXT = PROMISED_FILE.read_text(encoding="utf-8")
PARAMETERS = files.load_template(CHECKOUT_FILES, "template.yaml")["Parameters"]
PROMISES = parse_public_interface_baseline(PROMISED_INTERFACE_TEXT)
PROMISED_CODE_NAMES = PROMISES.keys() - extract_declared_names(CHECKOUT_FILES).keys()
"""The names that unchanged code has. With these, the tests of the other files need not run the code."""
BREAKING_CODE_CHANGES = [
    ('Metric("HasLeader"', 'Metric("Led"', {"metric functions HasLeader"}),
    ('/state.json"', '/now.json"', {"object bucket state.json"}),
    ("    no_capacity_at: float", "    failed_at: float", {"stored Outages members.no_capacity_at: float"}),
    ("    request_id: str = ", "    more: int\n    request_id: str = ", {"required MemberRecord more"}),
    ('ca_rotation_pending="between"', 'ca_rotation_pending="rotating"', {"stored State between: bool"}),
    ('"--stack", "--stack-name",', '"--stack",', {
        name for name in PROMISES if "etcd-resize" in name and " --stack-name" in name}),
    # Other subcommands keep an option of this name.
    ('"--dry-run", action="store_true", help="only print the next', '"--plan", action="store_true", help="', {
        "argument etcd-resize repair --dry-run"}),
    ('"--compact", action="store_true",', '"--compact",', {"argument etcd-resize defragment --compact"}),
    ('"--hours", type', '"--hours", required=True, type', {"required etcd-resize logs --hours"}),
    ('"members", nargs="+",', '"members",', {"argument etcd-resize restart #1 ..."}),
    ("choices=LEASE_POLICIES,", 'choices=["auto", "revoke"],', {
        "argument etcd-resize repair --leases keep", "argument etcd-resize restore --leases keep"}),
    ('"revoke", "revoke a client', '"cancel", "revoke a client', {
        *(name for name in PROMISES if re.match("(argument|subcommand) etcd-resize client revoke", name))}),
    ('"trees",\n', '"roots",\n', {"subcommand playground trees"}),
    ('"next": ', '"then": ', {"json status $.next: string"}),
    ('"obstacle": ', '"reason": ', {
        "json status $.diagnosis[].obstacle: string", "json list $[].diagnosis[].obstacle: string"}),
    ("    copy_age: float | None = None", "    copy_age: str | None = None", {"json status $.copy_age: number"}),
]  # fmt: skip


@pytest.mark.ci
def test_each_breaking_change_of_the_code_is_reported() -> None:
    """Apply all changes at once, because each inspection of the code takes seconds."""
    changed = CHECKOUT_FILES
    for before, after, _ in BREAKING_CODE_CHANGES:
        assert any(before in text for text in changed.values()), before
        changed = {path: text.replace(before, after) for path, text in changed.items()}
    reported = find_backward_incompatible_changes(PROMISES, CHECKOUT_FILES, extract_code_names(changed))
    assert {*reported} == {name for _, _, expected in BREAKING_CODE_CHANGES for name in expected}


def test_each_subcommand_with_json_has_promised_fields() -> None:
    matches = (re.fullmatch("argument etcd-resize (.+) --json", name) for name in PROMISES)
    documents = {name.partition(" $")[0] for name in PROMISES if name.startswith("json ")}
    assert {"json status"} <= {f"json {match[1]}" for match in matches if match} <= documents


@pytest.mark.ci
@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("  MemberName:\n", "  NameOfMember:\n", {
            "parameter member.yaml MemberName: String", "required member.yaml NameOfMember="}),
        ("    AllowedValues: [periodic, revision]", "    AllowedValues: [periodic]", {
            "value template.yaml AutoCompactionMode=revision"}),
        ("    MaxValue: 16384", "    MaxValue: 1000", {"value template.yaml VolumeSize=16384"}),
        ("    Default: periodic", "    Default: revision", {"default template.yaml AutoCompactionMode=periodic"}),
        ("    Type: Number\n    Default: 600", "    Type: String\n    Default: 600", {
            "parameter template.yaml TimeoutSeconds: Number"}),
        ("  SnapshotsBucket:\n", "  Bucket:\n", {"output template.yaml SnapshotsBucket"}),
        ("  SnapshotsBucket:\n", "  SnapshotsBucket:\n    Condition: WithTls\n", {
            "output template.yaml SnapshotsBucket"}),
        ("  WithTls: !Equals [!Ref Tls, 'on']", "  WithTls: !Equals [!Ref Tls, 'never']", {
            "output template.yaml ClientBundleCommand", "KMS-key stack CertificatesKey"}),
        ("  ClusterHealth:\n", "  Health:\n", {
            "function stack Watch/ClusterHealth", "rule stack Watch/ClusterHealthEveryMinute"}),
        ("-etcd-upkeep", "-etcd-care", {
            "function stack …-etcd-upkeep", "log-group stack /aws/lambda/…-etcd-upkeep"}),
        ("  NoLeaderAlarm:\n", "  NoLeaderAlarm:\n    Condition: Heals\n", {"alarm stack Watch/NoLeaderAlarm"}),
        ("FailedSteps-${Stack}", "Failed-${Stack}", {"log-metric stack FailedSteps-…"}),
        ("\nup:", "\nstart:", {"make target up"}),
        ("DEMO", "SHOWN", {"make variable DEMO"}),
        ('stack_name = "etcd"', 'stack_name = "etcd"\nregion = "x"', {"sam global stack_name=etcd"}),
    ],
)  # fmt: skip
def test_each_breaking_change_is_reported(before: str, after: str, expected: set[str]) -> None:
    assert any(before in text for text in CHECKOUT_FILES.values())
    changed = {path: text.replace(before, after) for path, text in CHECKOUT_FILES.items()}
    assert {*find_backward_incompatible_changes(PROMISES, changed, PROMISED_CODE_NAMES)} == expected


def test_missing_files_are_reported() -> None:
    missing = {"scripts/upload.sh", "examples/vpc.yaml"}
    remaining = {path: text for path, text in CHECKOUT_FILES.items() if path not in missing}
    losses = {*find_backward_incompatible_changes(PROMISES, remaining, PROMISED_CODE_NAMES)}
    assert {"script file scripts/upload.sh", "template examples/vpc.yaml examples/vpc.yaml"} <= losses
    assert {name.split()[1] for name in losses} == {"file", "examples/vpc.yaml"}


def test_name_with_declared_successor_may_be_removed() -> None:
    text = re.sub("(?m)^make target up$", "make target up -> make target start", PROMISED_INTERFACE_TEXT)
    assert [
        *find_backward_incompatible_changes(
            parse_public_interface_baseline(text),
            {**CHECKOUT_FILES, "Makefile": CHECKOUT_FILES["Makefile"].replace("\nup:", "\nstart:")},
            PROMISED_CODE_NAMES,
        )
    ] == []


@pytest.mark.parametrize("release", list_releases(since="0.19.0"))
def test_all_names_of_each_release_are_promised(release: str) -> None:
    known = {re.split(" -> | if ", line)[0] for line in PROMISED_INTERFACE_TEXT.splitlines()}
    assert [*list_new_interface_entries(known, read_release_files(release))] == []


@pytest.mark.parametrize("release", list_releases(since="0.19.0"))
@given(data=st.data())
def test_changed_pattern_accepts_what_the_earlier_pattern_accepted(release: str, data: st.DataObject) -> None:
    released_parameters = files.load_template(read_release_files(release), "template.yaml")["Parameters"]

    for name, parameter in released_parameters.items():
        pattern = parameter.get("AllowedPattern")
        if name in PARAMETERS and pattern not in {None, PARAMETERS[name].get("AllowedPattern")}:
            value = data.draw(st.from_regex(re.compile(pattern, re.ASCII), fullmatch=True))
            assert is_value_accepted(PARAMETERS[name], value), name


@pytest.mark.parametrize("release", list_releases(since=f"{PREVIOUS_RELEASE_NAME}.0"))
def test_changelog_mentions_each_removed_script_that_was_documented(release: str) -> None:
    pages = "\n".join(
        text for path, text in read_release_files(release).items() if USER_PAGE_PATTERN.fullmatch(path)
    )
    named = re.findall(r"\bscripts[./]\w+", pages)
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    removed = {name for name in named if not any(ROOT.glob(f"{name.replace('.', '/')}*"))}
    assert {name for name in removed if name not in changelog} == set()


def test_binary_file_of_another_program_does_not_break_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / ".coverage").write_bytes(b"SQLite format 3\x00\xf1")
    (tmp_path / "README.md").write_text("3 → 5", encoding="utf-8")
    monkeypatch.setattr(files, "ROOT", tmp_path)
    assert files.read_checkout_files()["README.md"] == "3 → 5"
