"""Test that the subcommands save their changes in samconfig.toml, and that they edit nothing else."""

from __future__ import annotations

import codecs
import fcntl
import os
import re
from pathlib import Path
from unittest.mock import Mock

import pytest
from rich.console import Console

from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment.saved_changes import SaveReport, find_proven_environments, save_in_environment
from etcd_resize_cli.repair.lost_members import LostMembers
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.samconfig import toml_text, writer
from etcd_resize_cli.samconfig.files import Environment, read_environments
from tests.support.account import stack_kinds
from tests.support.account.services import ACCOUNT_ID, REGION
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack
from tests.support.fakes.stacks.stack import FakeStack

FILE = Path("samconfig.toml")
HEADER = 'version = 0.1\n[default.deploy.parameters]\nstack_name = "etcd"\n'
ROLE = f"arn:aws:iam::{ACCOUNT_ID}:role/deployer"
VPC = "vpc-1"
LISTED = f'parameter_overrides = ["ClusterSize=1", "VpcId={VPC}"]\n'
SAVED = "Saved in the environment default of samconfig.toml: "


@pytest.fixture(autouse=True)
def _enter_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def cluster() -> SimulatedCluster:
    cluster = stack_kinds.create_project_stack()
    cluster.stack.parameters["VpcId"] = VPC
    cluster.stack.details["RoleARN"] = ROLE
    return cluster


def write_environment(settings: str, file: Path = FILE) -> Environment:
    file.write_bytes((HEADER + settings).encode())
    return read_environments(file)["default"]


def read_parameters(name: str = "default", file: Path = FILE) -> dict[str, str]:
    return read_environments(file)[name].parse_overrides()


def run(cluster: SimulatedCluster, line: str) -> str:
    terminal = cluster.account.run(f"etcd-resize {line} --yes")
    assert terminal.exit_status == 0, terminal.output
    return terminal.output


def save(parameters: dict[str, str], tags: dict[str, str] | None = None) -> SaveReport:
    return save_in_environment(read_environments(FILE)["default"], parameters, tags)


# --- The subcommands ---


@pytest.mark.parametrize(
    ("line", "added", "names"),
    [
        ("resize 2", {"ClusterSize": "2"}, "ClusterSize 1 → 2"),
        ("deploy StabilizationSeconds=7", {"StabilizationSeconds": "7"}, "StabilizationSeconds unset → 7"),
        ("replace --all VolumeSize=40", {"VolumeSize": "40"}, "VolumeSize unset → 40"),
        ("resize 1 --tag team=a", {}, "the tag team unset → a"),
    ],
)
def test_change_is_saved(cluster: SimulatedCluster, line: str, added: dict[str, str], names: str) -> None:
    write_environment(LISTED)

    output = run(cluster, line)

    assert read_parameters() == {"ClusterSize": "1", "VpcId": VPC} | added
    assert f"{SAVED}{names}\n" in output
    assert "next sam deploy" not in output


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('["team=a"]', "[]"),
        ("['team=\"\"']", "[]"),
        ('"team=a stage=b"', '["stage=b"]'),
        ('["team=a", "stage=b", "team=c"]', '["stage=b"]'),
        ('[\n  "team=a", # old\n  "stage=b", # stays\n]', '[\n  "stage=b", # stays\n]'),
        ('["stage=b"]', '["stage=b"]'),
    ],
)
def test_empty_value_removes_the_last_tag_from_the_stack_and_the_file(
    cluster: SimulatedCluster, before: str, after: str
) -> None:
    cluster.stack.details["Tags"] = [{"Key": "team", "Value": "a"}]
    write_environment(f"{LISTED}tags = {before}\n")

    output = run(cluster, "deploy --tag team=")

    assert cluster.stack.details["Tags"] == []
    assert FILE.read_text(encoding="utf-8") == f"{HEADER}{LISTED}tags = {after}\n"
    assert "Warning" not in output


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("settings", "lost_comments"),
    [
        (f'{LISTED}tags = [\n  "team=a", # old\n  "stage=b", # stays\n]\n', ["# old"]),
        (f'{LISTED}tags = [\n  "team=a", # twice\n  "stage=b", # twice\n]\n', ["# twice"]),
        (f'{LISTED}tags = [\n  # above\n  "team=a",\n  # below\n]\n', []),
        (f'{LISTED}tags = [\n  "team=a", # Köln\'s\u202e\n]\n', ["# Köln's\\u202e"]),
        (f'{LISTED}tags = ["team=a#1"] # stays\n', []),
        (f'parameter_overrides.ClusterSize = 1 # odd\nparameter_overrides.VpcId = "{VPC}"\n', ["# odd"]),
        (
            (
                "[default.deploy.parameters.parameter_overrides] # header\n"
                f'# above\nClusterSize = 1 # odd\nVpcId = "{VPC}"\n# next table\n[x]\n'
            ),
            ["# header", "# above", "# odd"],
        ),
    ],
)
def test_each_comment_is_either_kept_or_printed(
    cluster: SimulatedCluster, settings: str, lost_comments: list[str], line_end: str
) -> None:
    FILE.write_text(HEADER + settings, encoding="utf-8", newline=line_end)

    output = run(cluster, "resize 2 --tag team=")

    assert re.findall(r"this comment was removed from samconfig.toml: (.*)", output) == lost_comments
    assert FILE.read_text(encoding="utf-8").count("# ") == settings.count("# ") - len(lost_comments)


@pytest.mark.parametrize(
    "string", ['"#"', "'#'", r'"\"#"', r'"#\\"', r"'#\'", '"""\n#"\\\n#""""', "'''\n#'\n#''''", '""']
)
def test_number_sign_in_a_string_begins_no_comment(string: str) -> None:
    text = f"# it's first\na = {string} # the \"last\" one's\n"

    assert toml_text.parse_document(text)
    assert list(toml_text.count_comments(text)) == ["# it's first", '# the "last" one\'s']


def test_removed_tag_is_not_taken_from_the_chosen_environment(cluster: SimulatedCluster) -> None:
    write_environment(f'{LISTED}tags = ["team=a", "stage=b"]\n')

    output = run(cluster, "deploy --config-env default --tag team=")

    assert cluster.stack.details["Tags"] == [{"Key": "stage", "Value": "b"}]
    assert f"{SAVED}the tag team a → unset\n" in output


def test_upgrade_saves_only_the_version(cluster: SimulatedCluster) -> None:
    write_environment(LISTED)

    output = run(cluster, "upgrade 3.5.37")

    assert read_parameters()["EtcdVersion"] == cluster.stack.parameters["EtcdVersion"]
    assert "AutomaticReplacement" not in FILE.read_text(encoding="utf-8")
    assert "Not saved" not in output


@pytest.mark.parametrize("line", ["resize 1", "deploy ClusterSize=1"])
def test_value_that_only_the_stack_has_is_saved(cluster: SimulatedCluster, line: str) -> None:
    write_environment(LISTED.replace("=1", "=5"))
    run(cluster, line)
    assert read_parameters()["ClusterSize"] == "1"


def test_move_to_another_zone_saves_the_subnets() -> None:
    cluster = SimulatedCluster(create_stack(3))
    write_environment(f'parameter_overrides = "VpcId={VPC} SubnetIds=stale"')

    run(cluster, "replace etcd-2 --zone eu-west-1c")

    assert read_parameters()["SubnetIds"] == "subnet-a,subnet-c,subnet-c"


def test_adoption_clears_the_old_endpoints() -> None:
    stack = FakeStack(existing={"old-1": "10.9.0.1"})
    stack.resize(3)
    write_environment(f'parameter_overrides = "VpcId={VPC} ExistingEndpoints=http://10.9.0.1:2379"')

    run(SimulatedCluster(stack), "adopt")

    assert read_parameters()["ExistingEndpoints"] == ""


def test_repair_updates_a_listed_marker_in_the_chosen_file(cluster: SimulatedCluster) -> None:
    file = Path("other.toml")
    write_environment(f'parameter_overrides = "VpcId={VPC} Replace1=blue"', file)
    del cluster.stack.parameters["AutomaticReplacement"]

    with cluster.account.replace_edges():
        account = cluster.account.connect()
        options = GlobalOptions(config_file=file)
        repair = StackOperations(
            account, get_stack(account, "etcd"), Console(), needs_confirmation=False, options=options
        )
        repair.update_stack(LostMembers(("etcd-1",)))

    assert read_parameters(file=file)["Replace1"] == "green"


@pytest.mark.parametrize(
    "line", ["resize 2 --dry-run", "resize 1 --dry-run", "deploy VolumeSize=a", "resize 2"]
)
def test_dry_run_refusal_and_rollback_write_nothing(cluster: SimulatedCluster, line: str) -> None:
    settings = LISTED.replace("=1", "=5")
    write_environment(settings)
    cluster.stack.apply_parameters = lambda _: "it failed"

    output = cluster.account.run(f"etcd-resize {line} --yes").output

    assert FILE.read_text(encoding="utf-8") == HEADER + settings
    assert "undo this change" not in output


@pytest.mark.parametrize(
    ("settings", "is_proven"),
    [
        (LISTED, True),
        (f'role_arn = "{ROLE}"\nregion = "{REGION}"', True),
        ("", False),
        (f'role_arn = "{ROLE}"', False),
        (f'region = "{REGION}"', False),
        (f'role_arn = "{ROLE}-2"\nregion = "{REGION}"', False),
        (LISTED.replace(VPC, "vpc-2"), False),
        (f'{LISTED}region = "ap-south-1"', False),
        (f'{LISTED}profile = "other"', False),
        (f'{LISTED}role_arn = "arn:aws:iam::222222222222:role/deployer"', False),
    ],
)
def test_only_a_proven_environment_is_edited(
    cluster: SimulatedCluster, settings: str, *, is_proven: bool
) -> None:
    write_environment(settings)
    run(cluster, "resize 2")
    assert (FILE.read_text(encoding="utf-8") != HEADER + settings) == is_proven


def test_each_environment_of_the_stack_is_edited(cluster: SimulatedCluster) -> None:
    write_environment(
        f'{LISTED}[ci.global.parameters]\nstack_name = "etcd"\n{LISTED}'
        f'[dev.deploy.parameters]\nstack_name = "etcd-dev"\n{LISTED}'
    )
    run(cluster, "resize 2 --config-env ci")
    assert [read_parameters(name)["ClusterSize"] for name in ("default", "ci", "dev")] == ["2", "2", "1"]


def test_environment_of_another_stack_in_the_same_vpc_gains_no_parameter(cluster: SimulatedCluster) -> None:
    write_environment(f'{LISTED}[dev.deploy.parameters]\nstack_name = "etcd-dev"\n{LISTED}')

    run(cluster, "deploy StabilizationSeconds=7")

    assert read_parameters()["StabilizationSeconds"] == "7"
    assert "StabilizationSeconds" not in read_parameters("dev")


def test_empty_vpc_proves_no_environment(cluster: SimulatedCluster) -> None:
    cluster.stack.parameters["VpcId"] = ""
    write_environment("""parameter_overrides = ['VpcId=""']\n""")
    stack = get_stack(cluster.account.connect(), "etcd")

    assert find_proven_environments(stack, GlobalOptions(), REGION) == []


def test_no_file_is_created(cluster: SimulatedCluster) -> None:
    run(cluster, "resize 2")
    assert not FILE.exists()


@pytest.mark.parametrize("obstacle", ["read-only", "byte order mark", "not a TOML file"])
def test_file_that_cannot_be_edited_gets_the_changed_items(cluster: SimulatedCluster, obstacle: str) -> None:
    file = FILE
    if obstacle == "read-only":
        write_environment(LISTED)
        file.chmod(0o444)
    elif obstacle == "byte order mark":
        file.write_bytes(codecs.BOM_UTF8 + (HEADER + LISTED).encode())
    else:
        file = Path("samconfig.yaml")
        settings = f"{{stack_name: etcd, parameter_overrides: ClusterSize=1 VpcId={VPC}}}"
        file.write_text(f"default: {{deploy: {{parameters: {settings}}}}}", encoding="utf-8")
    content = file.read_bytes()

    output = run(cluster, "resize 2 --tag team=a")

    assert file.read_bytes() == content
    assert obstacle in output
    assert output.count('keep the others:\n  "ClusterSize=2"\n') == 1
    assert f"VpcId={VPC}" not in output
    assert '["team=a"]\n' in output


# --- The values ---

RISKY_NAMES = ["BaseUserData", "EtcdRelease", "RestoreFrom", "RestoreLeases", "Members", "Replace7"]


@pytest.mark.parametrize("name", RISKY_NAMES)
def test_risky_parameter_is_updated_but_never_added(name: str) -> None:
    write_environment(LISTED)
    notes = save({name: "new"}).notes
    assert any(note.endswith(f": {name}") for note in notes) == (name not in {"Members", "Replace7"})
    assert name not in read_parameters()

    write_environment(f'parameter_overrides = "{name}=old"')
    save({name: "new"})
    assert read_parameters() == {name: "new"}


def test_listed_automatic_replacement_is_not_updated() -> None:
    write_environment('parameter_overrides = "AutomaticReplacement=1-all"')
    save({"AutomaticReplacement": "2-all"})
    assert read_parameters() == {"AutomaticReplacement": "1-all"}


def test_secret_of_an_included_file_is_neither_saved_nor_printed() -> None:
    included = Path("private.yaml")
    included.write_text("BaseUserData: old\nClusterSize: 1\n", encoding="utf-8")
    write_environment('parameter_overrides = "file://private.yaml"')

    report = save({"BaseUserData": "hunter2", "ClusterSize": "3"})

    assert read_parameters() == {"BaseUserData": "old", "ClusterSize": "3"}
    assert "includes a file that sets BaseUserData" in report.warnings[0]
    assert "hunter2" not in f"{report}{FILE.read_bytes()}{included.read_bytes()}"


def test_first_override_of_an_included_value_is_named() -> None:
    Path("shared.yaml").write_text("ClusterSize: 1\n", encoding="utf-8")
    write_environment('parameter_overrides = "file://shared.yaml"')

    first = save({"ClusterSize": "3", "VolumeSize": "30"})
    second = save({"ClusterSize": "5"})

    assert "now overrides ClusterSize of the included file shared.yaml." in first.notes[1]
    assert second.notes == (f"{SAVED}ClusterSize 3 → 5",)


def test_items_to_commit_have_no_secret() -> None:
    Path("private.yaml").write_text("EtcdRelease: hunter1\nClusterSize: 1\n", encoding="utf-8")
    write_environment('parameter_overrides = ["BaseUserData=hunter2", "file://private.yaml"]')
    FILE.chmod(0o444)

    output = "\n".join(save({"BaseUserData": "hunter3", "ClusterSize": "3"}).warnings)

    assert ':\n  "ClusterSize=3"\nAlso change BaseUserData' in output
    assert "The included file private.yaml sets ClusterSize." in output
    assert "hunter" not in output


def test_value_without_a_notation_does_not_keep_the_others_from_being_saved() -> None:
    write_environment(LISTED)
    report = save({"ClusterSize": "3", "EtcdOptions": "a\\ b"})
    assert report.notes == (f"{SAVED}ClusterSize 1 → 3",)
    assert "could not save EtcdOptions" in report.warnings[0]


# --- The file ---


def test_symbolic_link_and_mode_are_kept() -> None:
    target = Path("target.toml")
    write_environment(LISTED, target)
    target.chmod(0o640)
    FILE.symlink_to(target)

    save({"ClusterSize": "3"})

    assert FILE.is_symlink()
    assert target.stat().st_mode & 0o777 == 0o640
    assert read_parameters(file=target)["ClusterSize"] == "3"


def test_interruption_leaves_the_old_file_and_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(_descriptor: int) -> None:
        raise KeyboardInterrupt

    write_environment(LISTED)
    monkeypatch.setattr(os, "fsync", interrupt)

    with pytest.raises(KeyboardInterrupt):
        save({"ClusterSize": "3"})

    assert FILE.read_text(encoding="utf-8") == HEADER + LISTED
    assert list(Path().iterdir()) == [FILE]


def test_new_content_is_complete_and_private_before_it_replaces_the_file(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    synced_files: list[os.stat_result] = []
    write_environment(LISTED)
    FILE.chmod(0o600)
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced_files.append(os.fstat(descriptor)))

    previous_umask = os.umask(0o022)
    try:
        save({"ClusterSize": "3"})
    finally:
        os.umask(previous_umask)

    (synced,) = synced_files
    assert (synced.st_mode & 0o777, synced.st_size) == (0o600, FILE.stat().st_size)


def test_file_keeps_its_owner_and_its_group(monkeypatch: pytest.MonkeyPatch) -> None:
    chown = Mock()  # Only root may give a file to another user.
    write_environment(LISTED)
    before = FILE.stat()
    monkeypatch.setattr(os, "chown", chown)

    save({"ClusterSize": "3"})

    assert {call.args[1:] for call in chown.call_args_list} == {(before.st_uid, -1), (-1, before.st_gid)}


def test_no_other_save_can_begin_while_an_environment_is_locked() -> None:
    environment = write_environment(LISTED)
    folder = os.open(".", os.O_RDONLY)

    try:
        with writer.lock_environment(environment), pytest.raises(BlockingIOError):
            fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
    finally:
        os.close(folder)


def test_edit_that_would_change_another_setting_is_not_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    write_environment(LISTED)
    monkeypatch.setattr(toml_text, "replace_value", lambda text, *_: text.replace('"etcd"', '"other"'))

    report = save({"ClusterSize": "3"})

    assert "could not save ClusterSize" in report.warnings[0]
    assert FILE.read_text(encoding="utf-8") == HEADER + LISTED
