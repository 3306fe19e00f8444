"""Test an operator's routine tasks: the health report, and the commands of the runbook and the guides."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli.__main__ import main
from playground import __main__ as command
from playground.client.account import REAL_ACCOUNT_VARIABLES
from playground.client.local import Playground
from playground.faults.fault_playground import FaultPlayground
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines.machines import Machine
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.fakes.stacks.same_name_stack import SameNameWorld
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.dns_lookup import resolve_endpoint_addresses
from tests.support.stacks.permissions import create_client, create_role, sign_in_as_operator

pytestmark = [pytest.mark.long, pytest.mark.stack]

STAGING_STACK = "etcd-staging"
SETUP_SECTION, FAILED_DELETION_SECTION = "Set up etcdctl", "Deletion fails"
UPDATE_COMPLETE_OUTPUT = "etcd: UPDATE_COMPLETE"
EXPECTED_OUTPUT = {
    "Runbook": "etcd is fine: 3 of 3 members are healthy.",
    "Failed deployment": "Nothing has failed",
    "Dead member": UPDATE_COMPLETE_OUTPUT,
    "Database full (NOSPACE)": "etcd is fine",
    "Defragment": "etcd-3",
    "Availability zone outage": UPDATE_COMPLETE_OUTPUT,
    "Replace dead members automatically": UPDATE_COMPLETE_OUTPUT,
    "Deleted resources": "there is nothing to repair",
}
"""Text that the commands of each section must print."""
SECTIONS_TESTED_ELSEWHERE = {
    "Checklist",
    "What only you can do",
    "Raise the quota",
    "Get the alarms",
    "Get a new request",
    "See who changed what",
    "Lost quorum",
    "Snapshots",
    "Keys were deleted by mistake",
    "Keys were overwritten",
    "Restore the keys of one snapshot",
    "Read an old value",
    "If the deletion is not listed",
    "Restore the keys of a given time",
    "Go back to a snapshot",
    "Leases",
    "A new stack from a snapshot",
    "List all clusters",
    "Database size by prefix",
    "Copy snapshots to another region",
    "Encrypt the snapshots with your own key",
    "Restrict who can read the copies",
    "A bucket in another account",
}
"""The sections whose commands other test modules run."""
STOP_SECTION, PARK_SECTION, CHANGES_SECTION = (
    "Stop an instance",
    "Park a cluster",
    "Changes from the defaults",
)
MEMBER_LOG_SECTION = "Read a member's log"
HEALTH_LOG_SECTION = "Silent or failing health check"
VOLATILE_OUTPUT_PATTERN = re.compile(
    r"\d+\.\d+\.\d+(\.\d+)?|i-[0-9a-f]{17}|\d+ ([KM]iB|days)|\d+%|leader|us-east-1[a-c]"
)
"""The parts of the output of ``status`` that differ between two clusters."""
MEMBERS_TO_KILL = {
    "Dead member": ("etcd-2",),
    "Availability zone outage": ("etcd-2",),
}
"""The members whose machines are turned off before the commands of a section run."""


def select_section(sections: dict[str, list[list[str]]], heading: str) -> dict[str, list[list[str]]]:
    """Keep only the section with this heading. If it is missing, only the tests that ask for it fail."""
    return {heading: sections[heading]} if heading in sections else {}


def read_sections() -> dict[str, list[list[str]]]:
    """Return the command blocks of the runbook and of the guides for operators, by heading."""
    return {
        **read_command_blocks("docs/incidents/README.md"),
        **read_command_blocks("docs/incidents/after-recovery.md"),
        **read_command_blocks("docs/incidents/database-full.md"),
        **read_command_blocks("docs/incidents/dead-member.md"),
        **read_command_blocks("docs/incidents/deleted-keys.md"),
        **read_command_blocks("docs/incidents/deleted-resources.md"),
        **read_command_blocks("docs/incidents/failed-deletion.md"),
        **read_command_blocks("docs/incidents/failed-deployment.md"),
        **read_command_blocks("docs/incidents/health-check.md"),
        **read_command_blocks("docs/incidents/lost-quorum.md"),
        **read_command_blocks("docs/incidents/restore.md"),
        **read_command_blocks("docs/incidents/zone-outage.md"),
        **read_command_blocks("docs/guides/monitoring.md"),
        **read_command_blocks("docs/guides/production.md"),
        **select_section(read_command_blocks("docs/incidents/manual-repair.md"), "Stop an instance"),
        **read_command_blocks("docs/guides/snapshots.md"),
        **select_section(read_command_blocks("docs/guides/clients.md"), "Set up etcdctl"),
        **select_section(
            read_command_blocks("docs/guides/replacing.md"), "Replace dead members automatically"
        ),
    }


@pytest.fixture(scope="module")
def world(playground: Playground) -> Iterator[SameNameWorld]:
    """Prepare a stack with the name that the page uses."""
    created = SameNameWorld(playground, "etcd")
    yield created
    created.tear_down()


@pytest.fixture(scope="module", autouse=True)
def desk(world: SameNameWorld, tmp_path_factory: pytest.TempPathFactory) -> DocShell:
    """Create a cluster of three with sam. Each test leaves it healthy."""
    ((*_, deploy_command),) = read_command_blocks("CONTRIBUTING.md")["Deploy with the clone's own sam"]
    created = DocShell(world, tmp_path_factory.mktemp("desk"))
    # SnapshotCheck verifies the archive's SHA-256, which differs from the official one here.
    etcd = (
        f"EtcdVersion={world.playground.format_etcd_version_parameter(world.playground.default_etcd_version)}"
    )
    created.run_commands(["etcd-resize role --whole-account"])  # Only this command needs an administrator.
    created.use_policy("deploy").deploy([deploy_command], {"ClusterSize=3": f"ClusterSize=3 {etcd}"})
    return created.use_policy("on-call")


def get_machine(world: SameNameWorld, name: str) -> Machine:
    return next(machine for machine in world.machines if machine.name == name)


def test_health_is_reported_as_text_and_as_json(
    world: SameNameWorld, capsys: pytest.CaptureFixture[str]
) -> None:
    playground = world.playground
    arguments = ["health", "--directory", str(playground.directory)]
    assert command.main(arguments) == 0
    text = capsys.readouterr().out.splitlines()
    assert "cluster is healthy" in text
    assert len([line for line in text if " is healthy: got healthy result from " in line]) == 3
    playground.kill(get_machine(world, "etcd-2"))
    assert command.main([*arguments, "--json"]) == 2
    report = json.loads(capsys.readouterr().out)
    assert report["state"] == "degraded"
    assert [member["name"] for member in report["members"] if not member["healthy"]] == ["etcd-2"]
    assert report["wanted"] == report["present"] == 3
    playground.restart(get_machine(world, "etcd-2"))
    world.wait_for_healthy_voters(3)


def normalize_status(status: str) -> list[list[str]]:
    """Return the words of each line, with those that vary between clusters masked."""
    masked = VOLATILE_OUTPUT_PATTERN.sub(lambda match: "healthy" if match[0] == "leader" else "…", status)
    return [line.split() for line in masked.splitlines()]


def test_the_pages_show_what_status_prints(world: SameNameWorld, desk: DocShell) -> None:
    ec2, second, third = world.playground.client("ec2"), world.get_machine(2), world.get_machine(3)
    stop, start = read_sections()[STOP_SECTION]
    desk.run_commands(stop, {"i-0123456789abcdef0": second.instance, "sleep 30": "sleep 2"})
    wait_until(
        lambda: world.has_healthy_voters(3) is False and world.read_cluster_view().leader,
        "the others have a leader",
    )
    one_down = desk.run_commands(["! etcd-resize status"])
    desk.run_commands(stop, {"i-0123456789abcdef0": third.instance, "sleep 30": "sleep 2"})
    wait_until(lambda: not world.read_cluster_view().has_quorum, "the quorum is lost")
    two_down = desk.run_commands(["! etcd-resize status"])
    desk.run_commands(start, {"etcd-2": "etcd-2 etcd-3"})
    for machine in (second, third):
        protection = ec2.describe_instance_attribute(InstanceId=machine.instance, Attribute="disableApiStop")
        assert protection["DisableApiStop"]["Value"]
    world.wait_for_healthy_voters(3)
    assert world.list_termination_protected_members() == ["etcd-1", "etcd-2", "etcd-3"]
    without_notice = re.sub(r"\nNobody gets the alarms.*\n", "", one_down.replace("--stack etcd ", ""))
    assert normalize_status(read_code_samples("README.md", "text")[-1]) == normalize_status(without_notice)
    assert "Next: etcd-resize repair" in two_down.replace("--stack etcd ", "")


@pytest.fixture
def read_only_session(playground: Playground, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Let ``main`` call the playground with the role ``etcd-read-only``."""
    for name in REAL_ACCOUNT_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    variables = playground.aws_variables | sign_in_as_operator(playground, "read-only")
    for name, value in {**variables, "XDG_CONFIG_HOME": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)


@pytest.mark.usefixtures("read_only_session")
def test_read_only_policy_can_look_but_can_neither_change_the_cluster_nor_read_its_data(
    world: SameNameWorld, capsys: pytest.CaptureFixture[str]
) -> None:
    playground, machines = world.playground, world.fingerprint_machines()
    playground.invoke_function("etcd", "Watch/ClusterMaintenance", {"action": "snapshot"})
    for line in ("status", "why", "vpc", "snapshot --list", "logs resize"):
        assert main(line.split()) == 0, line
        assert "without the permission" not in capsys.readouterr().err, line
    for line, action in {
        "connect": "s3:GetObject",
        "logs etcd-1": "lambda:InvokeFunction",
        "restart etcd-2": "ec2:",
        "resize 1": "cloudformation:CreateChangeSet",
        "delete --yes": "lambda:InvokeFunction",
    }.items():
        assert main(line.split()) == 1, line
        assert capsys.readouterr().err.count(f"without the permission {action}") == 1, line
    assert world.fingerprint_machines() == machines
    s3, bucket = (
        create_client(playground, "s3", "etcd-read-only"),
        playground.get_outputs("etcd")["SnapshotsBucket"],
    )
    for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]:
        with pytest.raises(ClientError, match="AccessDenied"):
            s3.get_object(Bucket=bucket, Key=entry["Key"])


@pytest.mark.usefixtures("read_only_session")
def test_status_names_each_check_that_it_skips_and_reports_nothing_as_deleted(
    playground: Playground, capsys: pytest.CaptureFixture[str]
) -> None:
    actions = ["cloudformation:*", "ec2:DescribeInstances", "lambda:InvokeFunction"]
    create_role(
        playground, "etcd-read-only", {"Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
    )
    assert main(["status"]) == 0
    printed = capsys.readouterr()
    assert printed.out.startswith("etcd is fine")
    assert "deleted" not in printed.out
    for line in (
        "Skipped: cannot check the alarms without the permission cloudwatch:DescribeAlarms.",
        "Skipped: cannot check the schedules without the permissions events:DescribeRule, events:ListRules.",
        "Skipped: cannot list the stack's bucket without the permission s3:ListBucket.",
    ):
        assert printed.err.splitlines().count(line) == 1


def test_checklist_sends_a_test_message_to_the_alarm_topic(playground: Playground, desk: DocShell) -> None:
    sns, sqs = playground.client("sns"), playground.client("sqs")
    topic = sns.create_topic(Name="on-call")["TopicArn"]
    desk.run_commands([f"etcd-resize deploy AlarmTopicArn={topic}"])
    assert f"{topic} has no confirmed subscription" in desk.run_commands(["etcd-resize status"])
    queue = sqs.create_queue(QueueName="pager")["QueueUrl"]
    queue_arn = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["QueueArn"])["Attributes"][
        "QueueArn"
    ]
    statement = {
        "Effect": "Allow",
        "Principal": {"Service": "sns.amazonaws.com"},
        "Action": "sqs:SendMessage",
    }
    policy = json.dumps({"Statement": [statement | {"Resource": queue_arn}]})
    sqs.set_queue_attributes(QueueUrl=queue, Attributes={"Policy": policy})
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue_arn)
    assert topic not in desk.run_commands(["etcd-resize status"])

    (send_test,) = read_sections()["What only you can do"]
    desk.run_commands(send_test)
    (message,) = sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=10)["Messages"]
    assert "A test" in message["Body"]

    # The playground does not evaluate the alarm, so it would not end by itself.
    desk.run_commands(send_test, {"--state-value ALARM": "--state-value OK"})
    assert "no longer gets the alarms" in desk.run_commands(["etcd-resize deploy AlarmTopicArn="])


def test_json_status_has_the_write_latency_of_each_member(desk: DocShell) -> None:
    (json_status_command,) = read_commands_inline(
        "docs/incidents/manual-repair.md", "etcd-resize status --json"
    )
    members = json.loads(desk.run_commands([json_status_command]))["members"]
    assert [type(member["write_seconds"]) for member in members] == [float] * 3


def test_status_prints_only_the_parameters_that_differ_from_their_defaults(desk: DocShell) -> None:
    ((line,),) = read_sections()[CHANGES_SECTION]
    changed = dict(word.split("=", 1) for word in desk.run_commands([line]).splitlines())
    assert {"VpcId", "TimeoutSeconds"} <= changed.keys()
    assert not {"ClusterSize", "InstanceType", "EtcdUser"} & changed.keys()
    assert json.loads(desk.run_commands([f"{line} --json"])) == changed


def test_etcdctl_takes_one_endpoint_after_connect(desk: DocShell) -> None:
    (single_endpoint_command,) = read_commands_inline(
        "docs/guides/clients.md", "ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*}"
    )
    assert "Snapshot saved" in desk.run_commands(
        [*read_sections()[SETUP_SECTION][0], single_endpoint_command]
    )
    flag = desk.run_commands([*read_sections()[SETUP_SECTION][0], "! etcdctl --cacert=ca.pem member list"])
    assert "conflicting environment variable" in flag


def test_command_prints_logs_of_functions(playground: Playground, desk: DocShell) -> None:
    logs_commands = read_commands_inline("docs/incidents/failed-deployment.md", "etcd-resize logs")
    (maintenance_log_command,) = read_commands_inline("docs/incidents/failed-snapshot.md", "etcd-resize logs")
    assert "etcd-1" in desk.run_commands(logs_commands)
    playground.invoke_function("etcd", "Watch/ClusterHealth", {})  # Only a scheduled check logs its report.
    desk.run_commands(["etcd-resize snapshot"])
    assert re.search(r"3 of 3 +\d+ ms etcd-\d", desk.run_commands(read_sections()[HEALTH_LOG_SECTION][0]))
    assert "snapshot of etcd/" in desk.run_commands([maintenance_log_command])


def stop_etcd(machine: Machine) -> None:
    """Stop the etcd of a process machine with that machine's own ``systemctl``. The agent keeps responding."""
    environment = {"MACHINE": str(machine.folder), "PATH": os.defpath}
    subprocess.run(
        [machine.folder / "bin/systemctl", "stop", "etcd"], env=environment, check=True, timeout=60
    )


def test_log_of_a_dead_member_is_printed_before_and_after_its_replacement(
    world: SameNameWorld, desk: DocShell
) -> None:
    ((print_log,),) = read_sections()[MEMBER_LOG_SECTION]
    dead = get_machine(world, "etcd-2")
    stop_etcd(dead)
    before = desk.run_commands([print_log])
    assert f"etcd-2 on {dead.instance}:" in before
    last_line = [line for line in before.splitlines() if '"msg"' in line][-1]
    desk.run_commands(["etcd-resize replace etcd-2"])
    world.wait_for_healthy_voters(3)
    after = desk.run_commands([print_log])
    assert last_line in after
    assert f"etcd-2 on {get_machine(world, 'etcd-2').instance}:" in after
    assert last_line in desk.run_commands(["etcd-resize logs etcd-2 --saved"])
    assert "there is no member etcd-9" in desk.run_commands(["! etcd-resize logs etcd-9"])


def test_command_prints_the_subnets_for_an_instance_type(desk: DocShell) -> None:
    list_subnets_commands = read_commands_inline(
        "docs/reference/errors.md", "etcd-resize vpc --instance-type"
    )
    assert "SubnetIds=subnet-" in desk.run_commands(list_subnets_commands, {"TYPE": "t4g.small"})


def test_playground_command_runs_maintenance(
    world: SameNameWorld, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = ["maintain", "defragment", "--directory", str(world.playground.directory)]
    assert command.main(arguments) == 0
    printed = capsys.readouterr().out
    assert printed.startswith("Defragmented: etcd-")
    assert printed.count(" bytes") == 3


@pytest.fixture(scope="module")
def staging(playground: Playground, desk: DocShell) -> Iterator[SameNameWorld]:
    """Create a second cluster in the same VPC, with the same member names. No command may affect it."""
    (create_staging_command,) = read_commands_inline(
        "docs/guides/production.md", "etcd-resize deploy --stack"
    )
    created = SameNameWorld(playground, STAGING_STACK)
    assert f"{STAGING_STACK}: CREATE_COMPLETE" in desk.run_commands(
        [create_staging_command], {"ClusterName=staging ClusterSize=1": "ClusterSize=2 …"}
    )
    desk.run_and_keep_environment(read_sections()[SETUP_SECTION][0])
    yield created
    created.tear_down()


def test_each_runbook_section_with_commands_is_tested() -> None:
    assert {*read_sections()} == {
        *EXPECTED_OUTPUT,
        *SECTIONS_TESTED_ELSEWHERE,
        SETUP_SECTION,
        FAILED_DELETION_SECTION,
        STOP_SECTION,
        PARK_SECTION,
        CHANGES_SECTION,
        MEMBER_LOG_SECTION,
        HEALTH_LOG_SECTION,
    }


@pytest.mark.parametrize("section", EXPECTED_OUTPUT)
def test_runbook_section_works_and_affects_no_other_cluster(
    section: str, world: SameNameWorld, desk: DocShell, staging: SameNameWorld
) -> None:
    staging_before = staging.fingerprint_machines()
    for name in MEMBERS_TO_KILL.get(section, ()):
        world.playground.kill(get_machine(world, name))
    printed = "".join(
        run_block_with_retries(
            desk,
            block,
        )
        for block in read_sections()[section]
    )
    assert EXPECTED_OUTPUT[section] in printed
    assert not [
        element
        for element in (STAGING_STACK, *(machine.instance for machine in staging.machines))
        if element in printed
    ]
    world.wait_for_healthy_voters(3)
    assert (staging.fingerprint_machines(), staging.list_termination_protected_members()) == (
        staging_before,
        ["etcd-1", "etcd-2"],
    )


def test_a_parked_cluster_comes_back_with_its_data_and_its_parameters(
    desk: DocShell, staging: SameNameWorld
) -> None:
    put_key(staging, b"kept")
    restore = desk.run_commands(read_sections()[PARK_SECTION][0], answers=f"{STAGING_STACK}\n").splitlines()[
        -1
    ]
    assert not staging.exists
    desk.run_commands([restore])
    again = SameNameWorld(staging.playground, STAGING_STACK)
    again.wait_for_healthy_voters(2)
    assert read_test_keys(again) == {b"kept"}


def test_stack_can_be_deleted_without_a_final_snapshot_if_storing_it_fails(
    tmp_path: Path,
) -> None:
    with FaultPlayground(
        tmp_path / "cloud", network=COMMAND_NETWORK, port=find_free_port(), etcd=require_etcd()
    ) as cloud:
        cloud.build()
        cloud.package()
        delete_without_a_snapshot(cloud, tmp_path)


def delete_without_a_snapshot(playground: FaultPlayground, tmp_path: Path) -> None:
    world = World(playground, "kept")
    world.resize(1)
    desk = DocShell(world, tmp_path / "desk").use_policy("on-call")
    desk.run_and_keep_environment(read_sections()[SETUP_SECTION][0])
    (playground.control_dir / "kept").mkdir(exist_ok=True)
    refused = json.dumps({"match": "/kept/snapshots/", "do": "refuse", "seconds": 0})
    with world.inject_fault("kept/calls", refused):
        assert world.try_delete() == "DELETE_FAILED"
    assert resolve_endpoint_addresses(playground, "kept") == {world.machines[0].address}
    (delete,) = read_sections()[FAILED_DELETION_SECTION]
    last_step = desk.run_commands([f"! {delete[0]}"]).rpartition("are lost:")[2].split("\n")[1]
    desk.run_commands([last_step], answers="kept\n")
    assert (world.machines, world.exists) == ([], False)
    assert playground.client("route53").list_hosted_zones()["HostedZones"] == []


def run_block_with_retries(desk: DocShell, block: list[str]) -> str:
    """Run a block of commands and return its output, retrying while etcd reports an unhealthy cluster.

    etcd refuses a membership change until all members have been connected for 5 seconds.
    """
    printed: list[str] = []

    def try_block() -> bool:
        try:
            printed.append(desk.run_commands(block))
        except AssertionError as failed:
            if "etcdserver: unhealthy cluster" not in str(failed):
                raise
        return bool(printed)

    wait_until(try_block, block[0])
    return printed[0]
