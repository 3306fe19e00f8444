"""Update a stack of the last release, manage it with this command, and check that its command does no harm."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.engine.admission import FALLBACK_WARNING
from etcd_resize.etcd.client import create_client
from etcd_resize.model.formats.serialization import from_dict, to_json
from etcd_resize.model.records import State
from etcd_resize.model.replacement import AutomaticRestart, Outages
from etcd_resize.planning.recovery.phases import Observation, enter_stopping
from etcd_resize.planning.recovery.plans import SurvivingMembers
from etcd_resize_cli.cloud.iam.roles import ROLE_STACK_NAME
from playground.client.account import DeploymentResult
from playground.client.local import Playground
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.connections import Connections
from playground.load.world import World
from scripts.history import LATEST_RELEASE
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import BuiltRelease, build_release, install_released_command
from tests.support.processes.installers import KUBEADM, run_installer_cluster
from tests.support.stacks.client_certificates import read_issued_credentials, try_credentials_on_each_member
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.dns_lookup import assert_names_always_resolve, resolve_records
from tests.support.stacks.emails import open_newest_link, read_emails
from tests.support.stacks.instances import list_instance_types, stop_members
from tests.support.stacks.kms_keys import create_key
from tests.support.stacks.refusals import find_offered_command
from tests.support.stacks.security_groups import follow_advice, revoke_rules

pytestmark = pytest.mark.stack

NewWorld = Callable[[Playground, str], World]

NON_DEFAULT_SETTINGS = {
    "AutoCompactionMode": "revision",
    "AutoCompactionRetention": "5000",
    "ElectionMilliseconds": "2000",
    "HeartbeatMilliseconds": "200",
    "LogRetentionDays": "30",
    "Members": "green",
    "QuotaBackendBytes": "1000000000",
    "SnapshotRate": "rate(2 hours)",
    "VolumeSize": "30",
}
"""Settings that differ from the defaults."""


@pytest.fixture(scope="module")
def release(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> BuiltRelease:
    return build_release(LATEST_RELEASE, playground, tmp_path_factory.mktemp("release"))


def deploy_extra_member(
    release: BuiltRelease, world: World, extra_stack: World, **parameters: str
) -> DeploymentResult:
    """Deploy the release's own template for one more member as a separate stack."""
    outputs = release.playground.get_outputs(world.stack)
    values = {"ClusterName": world.stack, "SubnetId": release.playground.nat_subnet_ids[1], **parameters}
    template = release.folder / "examples/one-more-member.yaml"

    # The parameters have the same names as the outputs.
    return release.playground.deploy(extra_stack.stack, values | outputs, template=template)


def deploy_role_of_release(
    release: BuiltRelease, shell: DocShell, request: pytest.FixtureRequest
) -> dict[str, str]:
    """Give the account the service role of a release until the test ends, and return the outputs of its stack.

    An account has only one role of that name, so this updates the role's stack if another test has left one.
    """
    options = "--capabilities CAPABILITY_NAMED_IAM --no-fail-on-empty-changeset"
    template = release.folder / "role.yaml"
    shell.run_commands(
        [f"aws cloudformation deploy --stack-name {ROLE_STACK_NAME} --template-file {template} {options}"]
    )
    request.addfinalizer(lambda: shell.run_commands(["etcd-resize role --delete"]))
    return release.playground.get_outputs(ROLE_STACK_NAME)


def deploy_under_role_of_release(
    release: BuiltRelease, world: World, shell: DocShell, request: pytest.FixtureRequest, **parameters: str
) -> None:
    """Create a stack of a release with one member, and give it the service role and the boundary of that release."""
    playground = release.playground
    role = deploy_role_of_release(release, shell, request)
    parameters |= {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "1"}
    parameters["PermissionsBoundary"] = role["PermissionsBoundary"]
    deployment = playground.deploy(world.stack, parameters, template=release.template)
    assert deployment.ok, deployment.reason
    playground.start_stack_update(world.stack, {"LogRetentionDays": "7"}, RoleARN=role["RoleArn"])
    assert playground.wait_for_stack_operation(world.stack) == "UPDATE_COMPLETE"


def list_instances_and_interfaces(world: World) -> dict[str, str]:
    """Return the physical IDs of the members' instances and network interfaces, by their path in the stack."""
    physical_ids = world.playground.get_physical_ids(world.stack)
    return {path: value for path, value in physical_ids.items() if path.endswith(("Instance", "Interface"))}


@pytest.mark.ci
def test_update_keeps_the_cluster_its_settings_snapshots_and_extra_member(
    release: BuiltRelease, new_world: NewWorld
) -> None:
    """The first update fails late, and the old release changes the cluster before the next update."""
    playground, stack_name = release.playground, f"old{release.version[1]}"
    world, extra_stack = new_world(playground, stack_name), new_world(playground, "more")
    deployment = playground.deploy(
        stack_name,
        {
            **world.timeout_parameters,
            "ClusterName": stack_name,
            "ClusterSize": "1",
            **NON_DEFAULT_SETTINGS,
        },
        template=release.template,
    )
    assert deployment.ok, deployment.reason
    with closing(Connections(world.client_bundle)) as connections:
        connections.put(world.endpoints[0], b"kept", b"by the snapshot", 5)
    snapshot_output = playground.run_command(
        "sh", "-c", playground.get_outputs(stack_name)["SnapshotCommand"], timeout=60
    ).stdout
    (snapshot,) = re.findall(r"s3://[^\"]+", snapshot_output)
    added = deploy_extra_member(release, world, extra_stack)
    assert added.ok, added.reason

    domain = playground.get_outputs(stack_name)["Domain"]
    names = (domain, f"{stack_name}-1.{domain}")
    with world.write_in_background_and_verify(), assert_names_always_resolve(playground, *names):
        # This release adds a member, and the old release removes it.
        with world.inject_fault("lose", "Update Custom::EtcdCluster"):
            failed = playground.deploy(stack_name, {"ClusterSize": "2"})
        assert (failed.status, "did not receive" in failed.reason) == ("UPDATE_ROLLBACK_COMPLETE", True), (
            failed
        )
        world.resize(2, Replace1="green")  # This uses the old release's template and function.
        world.resize(2, InstanceType="t4g.medium")  # The old release leaves the members outdated.
        machines, members = (
            {**world.fingerprint_machines(), **extra_stack.fingerprint_machines()},
            world.describe_members_by_id(),
        )
        resources = list_instances_and_interfaces(world)
        updated = playground.deploy(stack_name, {"ClusterSize": "2"})
        assert updated.ok, updated.reason
        assert list_instances_and_interfaces(world) == resources
        assert {"NetworkInterface", "GreenInterface"} < {path.partition("/")[2] for path in resources}
        assert (
            {**world.fingerprint_machines(), **extra_stack.fingerprint_machines()},
            world.describe_members_by_id(),
        ) == (machines, members)
        assert read_test_keys(world) == {b"kept"}
        outdated = playground.get_outputs(stack_name)["Outdated"]
        assert "InstanceType" in outdated
        assert not [name for name in NON_DEFAULT_SETTINGS if name in outdated]
        assert playground.invoke_function(stack_name, "Watch/ClusterHealth")["present"] == 2

        replaced = deploy_extra_member(release, world, extra_stack, Colour="green")
        assert replaced.ok, replaced.reason
        extra_stack.delete()
        world.resize(1)
    assert world.list_member_names() == [f"{stack_name}-1"]

    restored = new_world(playground, "restored")
    restored.resize(1, RestoreFrom=snapshot)
    with closing(Connections(restored.client_bundle)) as connections:
        assert connections.read(restored.endpoints[0], b"k", b"l", 5) == {b"kept": b"by the snapshot"}


@pytest.mark.long
def test_stack_updates_with_the_service_role_and_the_boundary_of_the_last_release(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    playground, world = release.playground, new_world(release.playground, "bounded")
    shell = DocShell(world, tmp_path)
    role = deploy_role_of_release(release, shell, request)
    parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "1"}
    parameters["PermissionsBoundary"] = role["PermissionsBoundary"]
    assert playground.deploy(world.stack, parameters, template=release.template).ok
    machines = world.fingerprint_machines()

    shell.deploy(["etcd-resize deploy ClusterSize=2"])
    assert (playground.describe_stack(world.stack) or {})["RoleARN"] == role["RoleArn"]
    assert machines.items() < world.fingerprint_machines().items()
    assert "can fail for lack of permissions" not in shell.run_commands(["etcd-resize status"])
    world.delete()


@pytest.mark.long
def test_names_of_a_release_resolve_throughout_its_update_and_rollbacks_with_its_boundary(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """The old release's function handles the rollback."""
    playground, world = release.playground, new_world(release.playground, "renamed")
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    shell = DocShell(world, tmp_path)
    role = deploy_role_of_release(release, shell, request)
    parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "2"}
    parameters["PermissionsBoundary"] = role["PermissionsBoundary"]
    assert playground.deploy(world.stack, parameters, template=release.template).ok
    endpoints = playground.get_outputs(world.stack)["ClientEndpoints"]
    names = ("renamed.internal", "renamed-1.renamed.internal", "renamed-2.renamed.internal")

    def assert_names_lead_to_the_machines() -> None:
        addresses = [machine.address for machine in world.machines]
        expected = [sorted(addresses), *([address] for address in addresses)]
        assert [resolve_records(playground, name) for name in names] == expected
        for service in ("client", "server"):
            records = resolve_records(playground, f"_etcd-{service}-ssl._tcp.{names[0]}", "SRV")
            assert sorted(record.split()[-1].rstrip(".") for record in records) == [*names[1:]]
        assert playground.get_outputs(world.stack)["ClientEndpoints"] == endpoints

    for changes in ({"ClusterSize": "2"}, {"ClusterSize": "1"}, {"Members": "green"}):
        # A shrink withdraws the leaving member's own name, and the rollback publishes it again.
        withdraws_name = changes == {"ClusterSize": "1"}
        with (
            assert_names_always_resolve(playground, *(names[:-1] if withdraws_name else names)),
            world.inject_fault("lose", "Update Custom::EtcdCluster"),
        ):
            assert playground.deploy(world.stack, changes).status == "UPDATE_ROLLBACK_COMPLETE"
        assert_names_lead_to_the_machines()
    with assert_names_always_resolve(playground, *names):
        assert playground.deploy(world.stack, {"Replace1": "green"}).ok
        assert_names_lead_to_the_machines()
        world.resize(2, Replace2="green")
        assert_names_lead_to_the_machines()
    assert playground.get_outputs(world.stack)["Warnings"] == "none"
    world.delete()


@pytest.mark.long
def test_events_find_their_turns_in_an_update_and_its_rollback_under_the_role_of_a_release(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    playground, world = release.playground, new_world(release.playground, f"dated{release.version[1]}")
    role = deploy_role_of_release(release, DocShell(world, tmp_path), request)
    parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "1"}
    parameters["PermissionsBoundary"] = role["PermissionsBoundary"]
    assert playground.deploy(world.stack, parameters, template=release.template).ok
    playground.start_stack_update(world.stack, {"LogRetentionDays": "7"}, RoleARN=role["RoleArn"])
    assert playground.wait_for_stack_operation(world.stack) == "UPDATE_COMPLETE"
    put_key(world, b"kept")
    machines = world.fingerprint_machines()

    with world.inject_fault("lose", "Update Custom::EtcdCluster"):
        failed = playground.deploy(world.stack, {"ClusterSize": "2"})
    assert (failed.status, "did not receive" in failed.reason) == ("UPDATE_ROLLBACK_COMPLETE", True), failed
    world.wait_for_healthy_voters(1)
    assert (world.fingerprint_machines(), read_test_keys(world)) == (machines, {b"kept"})
    assert playground.deploy(world.stack, {"ClusterSize": "2"}).ok
    world.wait_for_healthy_voters(2)
    assert (playground.describe_stack(world.stack) or {})["RoleARN"] == role["RoleArn"]
    log = str(
        playground.client("logs").filter_log_events(logGroupName=f"/aws/lambda/{world.stack}-etcd-resize")
    )
    assert "handling the event of Cluster" in log
    assert FALLBACK_WARNING not in log
    world.delete()


@pytest.mark.long
def test_update_and_its_rollback_touch_no_instance_or_interface_of_a_blue_and_a_green_member(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    playground, world = release.playground, new_world(release.playground, "coloured")
    deploy_under_role_of_release(release, world, DocShell(world, tmp_path), request)
    world.resize(2, Replace2="green")
    machines, resources = world.fingerprint_machines(), list_instances_and_interfaces(world)
    assert {"Member1/NetworkInterface", "Member2/GreenInterface"} < resources.keys()

    with world.inject_fault("lose", "Update Custom::EtcdCluster"):
        assert playground.deploy(world.stack, {"ClusterSize": "2"}).status == "UPDATE_ROLLBACK_COMPLETE"
    assert playground.deploy(world.stack, {"ClusterSize": "2"}).ok

    assert (world.fingerprint_machines(), list_instances_and_interfaces(world)) == (machines, resources)
    for member in ("Member1", "Member2"):
        member_stack = playground.get_physical_ids(world.stack)[member]
        events = playground.client("cloudformation").describe_stack_events(StackName=member_stack)[
            "StackEvents"
        ]
        statuses = {
            event["ResourceStatus"] for event in events if event["ResourceType"].startswith("AWS::EC2::")
        }
        assert statuses == {"CREATE_IN_PROGRESS", "CREATE_COMPLETE"}
    world.delete()


@pytest.mark.long
def test_update_that_also_changes_a_parameter_follows_the_rule_and_its_rollback_restores_the_markers(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    playground, world = release.playground, new_world(release.playground, "ruled")
    shell = DocShell(world, tmp_path)
    deploy_under_role_of_release(release, world, shell, request)
    request.addfinalizer(world.tear_down)
    put_key(world, b"kept")
    resources = list_instances_and_interfaces(world)

    # The old permissions boundary does not let the function see whether a volume was enlarged by hand.
    refused = playground.deploy(world.stack, {"InstanceType": "t4g.medium"})
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "this change of InstanceType must name the members" in refused.reason
    assert "ec2:DescribeVolumes" in refused.reason
    shell.run_commands([f"etcd-resize role --stack {world.stack}"])

    world.skip_past_journal_records()
    with world.inject_fault("lose", "Update Custom::EtcdCluster"):
        failed = playground.deploy(world.stack, {"InstanceType": "t4g.medium"})
    assert failed.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "start 1" in world.event_summaries, failed.reason

    # The old release's function would replace the member if its marker had stayed switched.
    world.resize(1, StabilizationSeconds="1")
    assert list_instances_and_interfaces(world) == resources
    assert list_instance_types(world) == ["t4g.small"]

    with world.write_in_background_and_verify():
        updated = playground.deploy(world.stack, {"InstanceType": "t4g.medium"})
    assert updated.ok, updated.reason
    assert (list_instance_types(world), read_test_keys(world)) == (["t4g.medium"], {b"kept"})


def list_fired_alarms(world: World, address: str) -> list[str]:
    """Evaluate the alarms, and return the subject of each email that says that one has fired."""
    world.playground.client("cloudwatch").describe_alarms()  # This evaluates the alarms at once.
    subjects = (email["subject"] for email in read_emails(world.playground, address))
    return [subject for subject in subjects if subject.startswith("ALARM")]


def collect_health_metrics(world: World) -> set[str]:
    """Run the health check, and return the names of all metrics that it has ever published.

    Apart from its heartbeat, it publishes only the values that breach an alarm. A new name therefore reveals an alarm
    that would need several minutes to fire.
    """
    world.playground.invoke_function(world.stack, "Watch/ClusterHealth")
    metrics = world.playground.client("cloudwatch").list_metrics(Namespace="EtcdResize")["Metrics"]

    return {
        metric["MetricName"]
        for metric in metrics
        if any(dimension["Value"] == world.stack for dimension in metric["Dimensions"])
    }


@pytest.mark.long
@pytest.mark.parametrize(
    ("stack_name", "role_options"),
    [("etcd-former", "--prefix etcd"), ("unlimited", "--whole-account"), ("roleless", "")],
    ids=["default role", "whole-account role", "no role"],
)
def test_documented_update_and_its_rollback_restart_no_member_and_fire_no_alarm(
    release: BuiltRelease,
    new_world: NewWorld,
    request: pytest.FixtureRequest,
    tmp_path: Path,
    stack_name: str,
    role_options: str,
) -> None:
    """The last release's command creates the role and its stack."""
    playground, world = release.playground, new_world(release.playground, stack_name)
    shell, address = DocShell(world, tmp_path / "shell"), f"{stack_name}@example.com"
    released = install_released_command(release, tmp_path / "released")
    parameters = {**world.timeout_parameters, "ClusterName": stack_name, "ClusterSize": "1"}
    parameters["AlarmEmail"] = address
    has_role = bool(role_options)

    if has_role:
        shell.run_verbatim([f"{released} role {role_options}"])
        request.addfinalizer(lambda: shell.run_verbatim([f"etcd-resize role {role_options} --delete"]))
        request.addfinalizer(world.tear_down)

        settings = " ".join(f"{name}={value}" for name, value in parameters.items())
        shell.run_verbatim([f"{released} --stack {stack_name} deploy --yes {settings}"])
    else:
        assert playground.deploy(stack_name, parameters, template=release.template).ok

    open_newest_link(playground, address)
    put_key(world, b"kept")
    shell.run_verbatim([f"{released} --stack {stack_name} snapshot"])

    role = (playground.describe_stack(stack_name) or {}).get("RoleARN")
    assert bool(role) == has_role
    machines, members = world.fingerprint_machines(), world.describe_members_by_id()
    metrics = collect_health_metrics(world)
    assert "HasLeader" in metrics

    def assert_cluster_is_untouched(status: str) -> None:
        assert (world.status, (playground.describe_stack(stack_name) or {}).get("RoleARN")) == (status, role)
        assert (world.fingerprint_machines(), world.describe_members_by_id()) == (machines, members)
        assert read_test_keys(world) == {b"kept"}
        assert playground.get_outputs(stack_name)["Outdated"] == "none"
        assert collect_health_metrics(world) == metrics
        assert [name for name in list_fired_alarms(world, address) if "FailedResizeAlarm" not in name] == []

    with world.inject_fault("alarms"):
        if has_role:
            shell.run_commands([f"etcd-resize role --stack {stack_name}"])
        # Terraform and a parent stack reset a parameter that they omit to its default, whereas sam keeps the value.
        reset = "--parameter-overrides 'AutoCompactionRetention=\"\"'"
        update = "etcd-resize deploy --yes" if has_role else f"sam deploy --no-confirm-changeset {reset}"

        with world.inject_fault("lose", "Update Custom::EtcdCluster"):
            shell.run_commands([f"! {update}"])
        assert_cluster_is_untouched("UPDATE_ROLLBACK_COMPLETE")

        shell.run_commands([update])
        assert_cluster_is_untouched("UPDATE_COMPLETE")
        assert playground.get_stack_parameters(stack_name)["AutoCompactionRetention"] == (
            "1h" if has_role else ""
        )

    status = " ".join(shell.run_commands(["etcd-resize status || true"]).split())
    assert "an older release has made" not in status


def exercise_command(shell: DocShell, world: World) -> None:
    """Check, resize and restore a stack, and issue a certificate."""

    def run(arguments: str) -> str:
        return shell.run_commands([f"etcd-resize {arguments}"], answers=f"{world.stack}\n")

    snapshot = re.findall(r"s3://\S+\.db", run("snapshot"))[-1]
    with create_client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put("k/after the snapshot", "a")
    run(f"restore {snapshot}")
    assert read_test_keys(world) == {b"kept"}

    run("client add orders")
    run("resize 2")
    assert try_credentials_on_each_member(read_issued_credentials(shell, "orders"), world) == [True, True]
    assert "2 of 2 members are healthy" in run("status")

    checklist = json.loads(run("status --checklist --json || test $? = 1"))
    states = {item["name"]: item["state"] for item in checklist["items"]}
    assert "open" in states.values()
    assert "unknown" not in states.values(), checklist

    assert "orders" in run("logs --changes")


@pytest.mark.long
def test_this_command_works_on_the_last_release_whose_command_cannot_undo_the_update(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "mixed")
    parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "1"}
    assert playground.deploy(world.stack, parameters, template=release.template).ok
    with create_client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put("kept", "a")
    shell = DocShell(world, tmp_path).use_policy("on-call")
    exercise_command(shell, world)
    revoke_rules(world, "MemberSecurityGroup", "ingress", port=2378)
    assert "has no rule" not in follow_advice(shell, shell.run_commands(["! etcd-resize status"]))

    assert playground.deploy(world.stack, {"ClusterSize": "2"}).ok
    released_command = install_released_command(release, tmp_path / "released")

    machines, administrator = world.fingerprint_machines(), DocShell(world, tmp_path / "administrator")
    printed = administrator.run_commands([f"! {released_command} --stack {world.stack} deploy"])
    assert world.status in {"UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"}, printed
    assert (world.fingerprint_machines(), read_test_keys(world)) == (machines, {b"kept"})


@pytest.mark.long
@pytest.mark.parametrize("older_part", ["command", "stack"])
def test_stopped_member_blocks_a_recovery_until_the_printed_command_gives_it_up(
    release: BuiltRelease, older_part: str, new_world: NewWorld, tmp_path: Path
) -> None:
    """Either the command or the stack is of the last release."""
    playground = release.playground
    world = new_world(playground, f"old{older_part}")
    if older_part == "command":
        world.resize(2)
        program = install_released_command(release, tmp_path / "released")
    else:
        parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "2"}
        assert playground.deploy(world.stack, parameters, template=release.template).ok
        program = "etcd-resize"
    shell = DocShell(world, tmp_path).use_policy("on-call")

    def run_until_refused(arguments: str) -> str:
        """Assert that the recovery changes no machine, and return the command that it offers, for ``program``."""
        machines = world.fingerprint_machines()
        refusal = shell.run_verbatim([f"! {program} --stack {world.stack} {arguments} --yes"])
        assert f"its instance {world.get_machine(2).instance} is stopped" in refusal, refusal
        assert world.fingerprint_machines() == machines

        command = find_offered_command(refusal)
        assert command.endswith(f" --give-up {world.stack}-2")
        return program + command.removeprefix("etcd-resize")

    put_key(world, b"kept")
    (snapshot,) = re.findall(r"s3://\S+\.db", shell.run_commands(["etcd-resize snapshot"]))
    put_key(world, b"k/after the snapshot")
    stop_members(world, [2])

    shell.run_verbatim([run_until_refused(f"restore {snapshot}")], answers=f"{world.stack}\n")
    world.wait_for_healthy_voters(2)
    assert read_test_keys(world) == {b"kept"}
    assert "/last-" in shell.run_commands(["etcd-resize snapshot --list"])

    put_key(world, b"k/after the restore")
    survivor = world.get_machine(1).instance
    stop_members(world, [2])

    with world.inject_fault("no-capacity", "us-east-1b"):
        printed = shell.run_verbatim([f"! {run_until_refused('repair')}"], answers=f"{world.stack}\n")
    assert f"{world.stack} works again, but {world.stack}-2 cannot be replaced" in printed, printed
    assert read_test_keys(world) == {b"kept", b"k/after the restore"}
    assert world.get_machine(1).instance == survivor


@pytest.mark.long
def test_stack_without_keys_gets_one_after_its_update_and_keeps_its_role_and_agents(
    release: BuiltRelease, new_world: NewWorld, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "keyless")
    shell, key = DocShell(world, tmp_path), create_key(playground)
    deploy_under_role_of_release(release, world, shell, request)
    put_key(world, b"kept")
    machines = world.fingerprint_machines()

    shell.run_commands(
        ["etcd-resize snapshot", "etcd-resize deploy", f"etcd-resize deploy SnapshotKeyArn={key}"]
    )
    assert world.fingerprint_machines() == machines

    (snapshot,) = re.findall(r"s3://\S+\.db", shell.run_commands(["etcd-resize snapshot"]))
    shell.run_commands(["etcd-resize logs keyless-1", f"etcd-resize restore {snapshot} --yes"])
    s3, bucket = playground.client("s3"), playground.get_outputs(world.stack)["SnapshotsBucket"]
    for folder in ("_logs/", "keyless/restore/", "keyless/snapshots/last-"):
        names = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket, Prefix=folder)["Contents"]]
        assert {s3.head_object(Bucket=bucket, Key=name).get("SSEKMSKeyId") for name in names} == {key}
    assert read_test_keys(world) == {b"kept"}
    world.delete()


@pytest.mark.long
def test_last_command_shows_the_refusal_for_an_unreadable_snapshot_and_its_copy_restores(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "unread")
    shell, key = DocShell(world, tmp_path), create_key(playground)
    ((*create_bucket, _, _),) = read_command_blocks("docs/guides/snapshots.md")[
        "Copy snapshots to another region"
    ]
    copy_key = shell.run_commands([*create_bucket, 'echo "$key"'], {"my-copies": "unread-copies"}).split()[-1]
    world.resize(
        1,
        SnapshotKeyArn=key,
        SnapshotCopyBucket="unread-copies",
        SnapshotCopyKeyArn=copy_key,
        ProtectMachines="false",
    )
    put_key(world, b"kept")
    shell.run_commands(["etcd-resize snapshot"])
    playground.client("kms").disable_key(KeyId=key)
    playground.client("ec2").terminate_instances(InstanceIds=[world.get_machine(1).instance])

    released_command = install_released_command(release, tmp_path / "released")
    refusal = " ".join(shell.run_commands([f"! {released_command} --stack unread repair --yes"]).split())
    assert re.search(f"may have the newest data.*{key} is disabled", refusal), refusal
    (restore,) = re.findall("If it has a copy, (.*) brings back", refusal)
    assert "kms-key-is-unusable" in shell.run_commands([f"! {restore}"], answers="unread\n")
    _, (remove_key, _) = read_command_blocks("docs/incidents/failed-snapshot.md")["KMS key is unusable"]
    shell.run_commands([remove_key], {"<bucket>": playground.get_outputs(world.stack)["SnapshotsBucket"]})
    shell.run_commands([restore], answers="unread\n")
    assert read_test_keys(world) == {b"kept"}


@pytest.mark.long
def test_stack_with_keys_keeps_its_members_and_data_in_an_update_and_a_rollback_under_its_own_role(
    release: BuiltRelease, new_world: NewWorld, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "oldkeys")
    shell, key = DocShell(world, tmp_path), create_key(playground)
    ((*create_bucket, _, _),) = read_command_blocks("docs/guides/snapshots.md")[
        "Copy snapshots to another region"
    ]
    shell.run_commands(create_bucket, {"my-copies": "oldkeys-copies"})
    copies = {
        "SnapshotCopyBucket": "oldkeys-copies",
        "SnapshotCopyKeyArn": create_key(playground.with_region("eu-west-1")),
    }
    deploy_under_role_of_release(release, world, shell, request, SnapshotKeyArn=key, **copies)
    put_key(world, b"kept")
    (old_snapshot,) = re.findall(r"s3://\S+\.db", shell.run_commands(["etcd-resize snapshot"]))
    machines, members = world.fingerprint_machines(), world.describe_members_by_id()

    def assert_cluster_is_untouched_and_snapshots_work() -> None:
        assert (world.fingerprint_machines(), world.describe_members_by_id()) == (machines, members)
        assert read_test_keys(world) == {b"kept"}
        ((bucket, name),) = re.findall(
            r"s3://([^/]+)/(\S+\.db)", shell.run_commands(["etcd-resize snapshot"])
        )
        assert playground.client("s3").head_object(Bucket=bucket, Key=name)["SSEKMSKeyId"] == key
        status = shell.run_commands(["etcd-resize status"])
        assert ("SnapshotKeyArn" in status, "SnapshotCopy" in status) == (False, False), status

    # The changed setting makes sure that Cluster gets an event.
    with world.inject_fault("lose", "Update Custom::EtcdCluster"):
        failed = playground.deploy(world.stack, {"ClusterSize": "1", "StabilizationSeconds": "3"})
    assert (failed.status, "did not receive" in failed.reason) == ("UPDATE_ROLLBACK_COMPLETE", True), failed
    assert_cluster_is_untouched_and_snapshots_work()
    updated = playground.deploy(world.stack, {"ClusterSize": "1"})
    assert updated.ok, updated.reason
    assert_cluster_is_untouched_and_snapshots_work()
    assert (playground.describe_stack(world.stack) or {})["RoleARN"].endswith(":role/etcd-resize")

    put_key(world, b"key after the snapshot")
    shell.run_commands([f"etcd-resize restore {old_snapshot} --yes"])
    assert read_test_keys(world) == {b"kept"}
    world.delete()


@pytest.mark.long
def test_this_command_finishes_a_recovery_on_the_functions_of_the_last_release(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    """The state is that of a repair which this release had begun, before its upgrade was rolled back."""
    playground, world = release.playground, new_world(release.playground, "resumed")
    parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "2"}
    assert playground.deploy(world.stack, parameters, template=release.template).ok
    with create_client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put("kept", "a")
    shell, survivor = DocShell(world, tmp_path), world.get_machine(2).instance
    shell.run_commands(["etcd-resize snapshot"])
    lost = world.get_machine(1).instance
    playground.unprotect_instances(lost)
    playground.client("ec2").terminate_instances(InstanceIds=[lost])
    s3, bucket = playground.client("s3"), playground.get_outputs(world.stack)["SnapshotsBucket"]
    location = {"Bucket": bucket, "Key": f"{world.stack}/stacks/{world.stack}/state.json"}
    state = from_dict(State, json.load(s3.get_object(**location)["Body"]))
    interrupted = enter_stopping(state, Observation(None, SurvivingMembers((), {}, {})), "interrupted")
    s3.put_object(**location, Body=to_json(interrupted).encode())

    printed = shell.run_commands(["etcd-resize repair --yes"])
    assert "the newest data:\n  the member resumed-2" in printed
    assert "2 of 2 members are healthy" in printed
    assert (read_test_keys(world), world.get_machine(2).instance) == ({b"kept"}, survivor)


@pytest.mark.long
def test_cluster_that_has_migrated_with_the_last_release_imports_its_ca_after_the_update(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "migrated")
    with run_installer_cluster(KUBEADM, playground, tmp_path / "old", size=1) as old:
        old.run_etcdctl("put", "key", "before")
        old_id = old.run_etcdctl("member", "list").partition(",")[0]
        parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "2"}
        joined = playground.deploy(
            world.stack, parameters | old.prepare_join_parameters(playground), template=release.template
        )
        assert joined.ok, joined.reason
        machines, shell = world.fingerprint_machines(), DocShell(world, tmp_path / "shell")
        (snapshot,) = shell.run_commands(["etcd-resize snapshot"]).split()

        def remove_old_member() -> bool:
            old.try_etcdctl("member", "remove", old_id, endpoints=world.endpoints)
            return old_id not in old.run_etcdctl("member", "list", endpoints=world.endpoints)

        wait_until(remove_old_member, "the old member is removed", interval=SLOW_POLL_INTERVAL_SECONDS)
        assert playground.deploy(world.stack, {"ClusterSize": "2"}).ok
        world.resize(2, ExistingEndpoints="")
        assert world.fingerprint_machines() == machines

        old.run_etcdctl("put", "key", "after", endpoints=world.endpoints)
        shell.run_commands([f"etcd-resize restore {snapshot} --yes"])
        assert old.run_etcdctl("get", "key", endpoints=world.endpoints).split() == ["key", "before"]


@pytest.mark.long
def test_update_and_rollback_keep_the_email_subscription_and_fire_no_alarm(
    release: BuiltRelease, new_world: NewWorld, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "mailed")
    shell, address = DocShell(world, tmp_path), "mailed@example.com"
    deploy_under_role_of_release(release, world, shell, request, AlarmEmail=address, RestartMembers="on")
    open_newest_link(playground, address)
    machines = world.fingerprint_machines()

    with world.inject_fault("alarms"):
        with world.inject_fault("lose", "Update Custom::EtcdCluster"):
            failed = playground.deploy(world.stack, {"ClusterSize": "1", "StabilizationSeconds": "3"})
        assert failed.status == "UPDATE_ROLLBACK_COMPLETE"
        updated = playground.deploy(world.stack, {"ClusterSize": "1"})
        assert updated.ok, updated.reason
        playground.invoke_function(world.stack, "Watch/ClusterHealth")
        assert (list_fired_alarms(world, address), world.fingerprint_machines()) == ([], machines)
        assert sum("token" in email for email in read_emails(playground, address)) == 1

        # A cluster of one member restarts nothing, so the test stores the record of a restart.
        restart = AutomaticRestart("mailed-1", world.get_machine(1).instance, time.time())
        playground.client("s3").put_object(
            Bucket=playground.get_outputs(world.stack)["SnapshotsBucket"],
            Key="mailed/stacks/mailed/outages.json",
            Body=to_json(Outages(restarts=(restart,))).encode(),
        )
        playground.invoke_function(world.stack, "Watch/ClusterHealth")
        (subject,) = list_fired_alarms(world, address)
        assert "AutomaticRestartAlarm" in subject

    status = shell.run_commands(["etcd-resize status"])
    assert "mailed is fine" in status
    assert "mailed-1 was restarted automatically" in status
    world.delete()


def begin_recovery(world: World, shell: DocShell, give_up_command: str) -> str:
    """Give up the only member, whose replacement then fails, and return its instance."""
    shell.run_commands(["etcd-resize snapshot"])
    instance = world.get_machine(1).instance
    stop_members(world, [1])

    with world.inject_fault("no-capacity", "us-east-1a"):
        shell.run_verbatim([f"! {give_up_command}"])
    return instance


@pytest.mark.long
def test_this_command_finishes_a_recovery_of_the_last_one_whose_own_update_still_goes_through(
    release: BuiltRelease, new_world: NewWorld, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, "relayed")
    parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "1"}
    assert playground.deploy(world.stack, parameters, template=release.template).ok
    shell = DocShell(world, tmp_path)
    released_command = install_released_command(release, tmp_path / "released")
    give_up = f"{released_command} --stack relayed repair --give-up relayed-1 --yes"

    put_key(world, b"kept")
    begin_recovery(world, shell, give_up)
    assert "1 of 1 members are healthy" in shell.run_commands(["etcd-resize repair --yes"])
    assert read_test_keys(world) == {b"kept"}

    assert playground.deploy(world.stack, {"ClusterSize": "1"}).ok
    instance = begin_recovery(world, shell, give_up)

    # The member returns, so only a second consent permits its replacement.
    playground.client("ec2").start_instances(InstanceIds=[instance])
    world.wait_for_healthy_voters(1)
    stop_members(world, [1])
    refused = playground.deploy(world.stack, {"ClusterSize": "1", "Replace1": "green"})
    assert (refused.status, "may have returned" in refused.reason) == ("UPDATE_ROLLBACK_COMPLETE", True), (
        refused
    )
    assert world.get_machine(1).instance == instance

    shell.run_verbatim([give_up])
    assert world.get_machine(1).instance != instance
    assert read_test_keys(world) == {b"kept"}
