"""The interface check reports each name and value that this checkout lacks, and nothing else."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from playground.host.tools import ROOT
from scripts.interface import files
from scripts.interface.__main__ import PROMISED, added, lost, promised
from scripts.interface.names import accepts

OLD = files.unpacked(files.releases()[-1])
NEW = files.checkout()
TEXT = PROMISED.read_text(encoding="utf-8")
PARAMETERS = files.template(NEW, "template.yaml")["Parameters"]
PATTERNS = {
    name: pattern
    for name, parameter in files.template(OLD, "template.yaml")["Parameters"].items()
    if (pattern := parameter.get("AllowedPattern")) not in {None, PARAMETERS[name].get("AllowedPattern")}
}
"""The patterns of the last release that have changed."""
AWS_REFUSES = {"EtcdImage": "0:@sha256:…", "SnapshotRate": "cron(00)"}
"""Parameters that accept less than before, each with a value that AWS refused anyway."""


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("  MemberName:\n", "  NameOfMember:\n", {
            "parameter member.yaml MemberName: String", "required member.yaml NameOfMember="}),
        ("    AllowedValues: [periodic, revision]", "    AllowedValues: [periodic]", {
            "value template.yaml AutoCompactionMode=revision"}),
        ("    MaxValue: 16384", "    MaxValue: 1000", {"value template.yaml VolumeSize=16384"}),
        ("    Default: 1h", "    Default: 2h", {"default template.yaml AutoCompactionRetention=1h"}),
        ("    Type: Number\n    Default: 600", "    Type: String\n    Default: 600", {
            "parameter template.yaml TimeoutSeconds: Number"}),
        ("  SnapshotsBucket:\n", "  Bucket:\n", {"output template.yaml SnapshotsBucket"}),
        ("  SnapshotsBucket:\n", "  SnapshotsBucket:\n    Condition: WithTls\n", {
            "output template.yaml SnapshotsBucket"}),
        ("  WithTls: !Equals [!Ref Tls, 'on']", "  WithTls: !Equals [!Ref Tls, 'never']", {
            "output template.yaml ClientBundleCommand", "KMS-key stack CertificatesKey"}),
        ("  ClusterHealth:\n", "  Health:\n", {
            "function stack ClusterHealth", "function stack Watch/ClusterHealth",
            "rule stack Watch/ClusterHealthEveryMinute"}),
        ("-etcd-upkeep", "-etcd-care", {
            "function stack …-etcd-upkeep", "log-group stack /aws/lambda/…-etcd-upkeep"}),
        ("  NoLeaderAlarm:\n", "  NoLeaderAlarm:\n    Condition: Heals\n", {"alarm stack Watch/NoLeaderAlarm"}),
        ("FailedSteps-${Stack}", "Failed-${Stack}", {"log-metric stack FailedSteps-…"}),
        ('Metric("HasLeader"', 'Metric("Led"', {"metric functions HasLeader"}),
        ('"snapshot_age"', '"age"', {"health functions snapshot_age"}),
        ('/state.json"', '/now.json"', {"object bucket state.json"}),
        ("    cluster_id: int = 0\n", "    cluster: int = 0\n", {"stored State cluster_id: int"}),
        ('    stack_id: str = ""\n', '    stack_id: str = ""\n    more: int\n', {"required State more"}),
        ("\nup:", "\nstart:", {"make target up"}),
        ("DEMO", "SHOWN", {"make variable DEMO"}),
        ('add_parser(\n        "maintain"', 'add_parser(\n        "care"', {"option playground maintain"}),
        ('stack_name = "etcd"', 'stack_name = "etcd"\nregion = "x"', {"sam global stack_name=etcd"}),
    ],
)  # fmt: skip
def test_each_loss_is_reported(before: str, after: str, expected: set[str]) -> None:
    assert any(before in text for text in NEW.values())
    changed = {path: text.replace(before, after) for path, text in NEW.items()}
    assert {*lost(promised(TEXT), changed)} == expected


def test_missing_files_are_reported_and_moved_code_is_not() -> None:
    moved = {path.replace("functions/etcd_resize/aws/", "functions/aws/"): text for path, text in NEW.items()}
    missing = {"scripts/why.sh", "examples/vpc.yaml"}
    losses = {*lost(promised(TEXT), {path: moved[path] for path in moved if path not in missing})}
    assert {"script file scripts/why.sh", "template examples/vpc.yaml examples/vpc.yaml"} <= losses
    assert {name.split()[1] for name in losses} == {"file", "examples/vpc.yaml"}


def test_a_replaced_name_may_go() -> None:
    text = re.sub("(?m)^make target up$", "make target up -> make target start", TEXT)
    assert [*lost(promised(text), {**NEW, "Makefile": NEW["Makefile"].replace("\nup:", "\nstart:")})] == []


@pytest.mark.parametrize("archive", files.promised(), ids=files.number)
def test_all_names_of_each_release_are_promised(archive: Path) -> None:
    known = {re.split(" -> | if ", line)[0] for line in TEXT.splitlines()}
    assert [*added(known, files.unpacked(archive))] == []


@pytest.mark.parametrize("name", sorted(PATTERNS.keys() - AWS_REFUSES.keys()))
@given(data=st.data())
def test_a_changed_pattern_accepts_what_the_last_release_accepted(name: str, data: st.DataObject) -> None:
    assert accepts(
        PARAMETERS[name], data.draw(st.from_regex(re.compile(PATTERNS[name], re.ASCII), fullmatch=True))
    )


@pytest.mark.parametrize("archive", files.releases(), ids=lambda path: path.name)
def test_changelog_names_each_script_of_an_earlier_page_that_is_gone(archive: Path) -> None:
    pages = "\n".join(text for path, text in files.unpacked(archive).items() if path.endswith(".md"))
    named = re.findall(r"\bscripts[./]\w+", pages)
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    gone = {name for name in named if not any(ROOT.glob(f"{name.replace('.', '/')}*"))}
    assert {name for name in gone if name not in changelog} == set()
