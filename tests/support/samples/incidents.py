"""Produce the sample output of the pages in docs/incidents."""

from __future__ import annotations

import json
from collections.abc import Callable

from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.instance_status import UNREACHABLE
from etcd_resize.model.probes.key_values import encode_key
from etcd_resize.model.recovery.key_history import (
    Deletion,
    KeyChanges,
    KeyGroup,
    Moment,
    SnapshotHistory,
    Summary,
)
from etcd_resize.model.recovery.prefix_restore import (
    Batch,
    KeyTally,
    PrefixRestorePlan,
    PrefixRestoreProgress,
    RevisionRange,
)
from tests.support.account.clusters import add_cluster
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID
from tests.support.account.services.logs import PROVIDER_LOG_GROUP
from tests.support.account.services.stacks import ResourceRecord
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.terminal import Terminal
from tests.support.checkout.templates import TEMPLATE
from tests.support.fakes.builders.snapshots import build_snapshot
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.recovery.recovery_steps import create_stack, get_instance
from tests.support.fakes.recovery.simulated_recovery import DELETED_ALARM, SimulatedStack
from tests.support.fakes.stacks import failure_scenarios
from tests.support.fakes.stacks.failure_scenarios import MonitoredNamedStack, MonitoredStack
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.samples import cut_line_after, select_lines

MIB, GIB = 1024**2, 1024**3
NOW = 1_799_072_400.0
"""2027-01-04 14:20 UTC, which is shortly after the time in the pages' examples."""
NEW_SNAPSHOT_KEY = "etcd/snapshots/20270104T142000Z-r48230-etcd-2.db"

# --- Clusters ---


def furnish(world: MonitoredStack) -> MonitoredStack:
    """Give a cluster some data, a current version of etcd and a recent image."""
    world.etcd.size = 48 * MIB
    world.etcd.versions = {member.id: "3.6.18" for member in world.etcd.members}
    world.images.dates[world.images.current] = world.clock.now - 12 * failure_scenarios.SECONDS_PER_DAY
    return world


def create_monitored_stack(**settings: str) -> MonitoredStack:
    return furnish(MonitoredStack(clock=FakeClock(now=NOW), settings=settings))


def connect(world: FakeStack) -> FakeAccount:
    """Return the account of a stack that has a service role, as the README's has."""
    cluster = DamagedCluster(world) if isinstance(world, SimulatedStack) else SimulatedCluster(world)
    cluster.stack.details["RoleARN"] = f"arn:aws:iam::{ACCOUNT_ID}:role/etcd-resize"
    return cluster.account


def run(account: FakeAccount, arguments: str, *, exit_status: int = 0) -> str:
    """Run a subcommand, confirm its questions, and return what the user sees, including the answers."""

    def type_answer(_output: str) -> str:
        terminal.output += "etcd"
        return "etcd"

    terminal = Terminal(type_answer)
    account.run(f"etcd-resize {arguments}", terminal)
    assert terminal.exit_status == exit_status, terminal.output
    return terminal.output


def omit_new_addresses(output: str) -> str:
    """Cut off the new endpoints after an update. The fake stack has no DNS names, unlike those of the manual."""
    return output.partition("The addresses have changed.")[0]


def read_findings(account: FakeAccount, *patterns: str) -> str:
    """Return the headline of ``status``, and its lines that match a pattern."""
    return select_lines(
        account.run("etcd-resize status").output, "^(etcd|It is unknown) .* members", *patterns
    )


def read_findings_after(fail: Callable[[MonitoredStack], object], *patterns: str, **settings: str) -> str:
    world = create_monitored_stack(**settings)
    fail(world)
    return read_findings(connect(world), *patterns)


# --- Members ---


def show_healthy_cluster() -> str:
    return read_findings(connect(create_monitored_stack()))


def show_dead_member() -> str:
    world = create_monitored_stack()
    world.stop_etcd(2)
    output = run(connect(world), "status", exit_status=1)
    return select_lines(output, "^etcd works", "is not healthy", "^Next:")


def show_move_to_another_zone() -> str:
    """Move a member. The fake account is in eu-west-1, and the page's examples are in us-east-1."""
    world = create_stack(3)
    world.set_power(get_instance(world, 2), is_powered=False)
    output = run(connect(world), "replace etcd-2 --zone eu-west-1c")
    return omit_new_addresses(output).replace("eu-west-1", "us-east-1")


def show_broken_network() -> str:
    output = read_findings_after(lambda world: world.cut_links((2, 3)), "^the network")
    return cut_line_after(output, "if etcd-1 fails:")


def show_unknown_quorum() -> str:
    output = read_findings_after(
        lambda world: world.stop_etcd(2, 3, state=UNREACHABLE), "see no quorum", "^Next:"
    )
    return cut_line_after(output, "there may be one,")


def show_starved_member() -> str:
    starve, _ = failure_scenarios.FAILURE_SCENARIOS["starved"]
    output = read_findings_after(starve, "CPU time", "^Next:")
    return cut_line_after(output, "of the time):")


def show_full_disk() -> str:
    output = read_findings_after(
        lambda world: world.stop_etcd(2, disk_free_bytes=0, disk_total_bytes=20 * GIB),
        "disk is full",
        "^Next:",
    )
    return cut_line_after(output, "MiB free):")


def show_deleted_files() -> str:
    delete_files, _ = failure_scenarios.FAILURE_SCENARIOS["deleted files"]
    output = read_findings_after(delete_files, "was deleted", "^Next:")
    return cut_line_after(output, "until it stops:")


# --- The database ---


def fill_database(world: MonitoredStack) -> None:
    world.etcd.sizes = {member.id: (2 * GIB, 80 * MIB) for member in world.etcd.members}
    failure_scenarios.raise_nospace_alarm(world)


def show_full_database() -> str:
    return read_findings_after(fill_database, "NOSPACE", "^Next:")


def show_corrupt_member() -> str:
    return read_findings_after(failure_scenarios.raise_corrupt_alarm, "CORRUPT", "^Next:")


def show_split() -> str:
    output = read_findings_after(failure_scenarios.split_off_second_member, "split off", "^Next:")
    return cut_line_after(output, "since the split:")


# --- Recoveries ---


def show_repair_by_restart() -> str:
    world = create_stack(3)
    for number in (1, 2):
        world.set_power(get_instance(world, number), is_powered=False)
    return run(connect(world), "repair")


def show_rebuild() -> str:
    world = create_stack(3)
    for number in (1, 2):
        world.destroy(get_instance(world, number))
    output = run(connect(world), "repair")
    return select_lines(output, "continues from", "^  the member", "^Writes after", "^Type", "^etcd is fine")


def show_restore() -> str:
    world = create_stack(3)
    output = run(connect(world), f"restore {world.bucket.snapshots[0]}")
    return select_lines(output, "goes back", "s3://", "^Type", "^To undo", "has the data")


def show_history() -> str:
    moment = Moment(48214, int(NOW) - 960, int(NOW) - 900)
    group = KeyGroup(encode_key(b"/config/orders/"), 2, 48214, 48215)
    deletion = Deletion(moment, (group,), moment, ("/config/orders/limits", "/config/orders/routes"))
    routine = Summary(
        encode_key(b"/jobs/"),
        26,
        Moment(48103, int(NOW) - 4500, int(NOW) - 4440),
        Moment(48229, int(NOW) - 60),
        ("/jobs/71", "/jobs/72", "/jobs/73"),
    )

    changes = KeyChanges((deletion,), routines=(routine,))
    history = SnapshotHistory(48100, 48230, int(NOW) - 4500, changes)
    account = create_account_with_responses(
        {"begin-history": {"RecoveredAt": 0}, "read-history": {"History": to_dict(history)}}
    )
    account.s3.add_object("bucket", "etcd/snapshots/20270104T131500Z-r48110-etcd-2.db", b"content")
    account.lambda_.functions["etcd-etcd-upkeep"] = lambda _: {"Snapshot": f"s3://bucket/{NEW_SNAPSHOT_KEY}"}
    output = run(account, "history")
    return select_lines(
        output, "^At about", "^  etcd-resize restore", "^Run only", "^This covers", "^Earlier"
    )


def show_prefix_restore() -> str:
    plan = PrefixRestorePlan(
        1,
        48231,
        None,
        {"missing": KeyTally(2, ("/config/orders/limits", "/config/orders/routes"))},
        (Batch("first", 2, 1),),
        revisions=RevisionRange(48214, 48215),
    )
    account = create_account_with_responses(
        {
            "begin-history": {"RecoveredAt": 0},
            "begin": {"Plan": to_dict(PrefixRestorePlan(1, 48231, "")), "RecoveredAt": 0},
            "compare-range": {"Plan": to_dict(plan), "Obstacle": ""},
            "write": {"Progress": to_dict(PrefixRestoreProgress("", 1, 2))},
        }
    )
    output = run(
        account, f"restore s3://bucket/{NEW_SNAPSHOT_KEY} --prefix /config/orders/ --before r48214-48215"
    )
    return select_lines(output, "missing: ", "^ +/config", "^Type", "^Restored")


def create_account_with_responses(responses: dict[str, object]) -> FakeAccount:
    """Script the response to each action of a prefix's restore, because the function would need a real database."""
    responses = {"create-secret": {}, **responses}
    account = FakeAccount(clock=FakeClock(now=NOW))
    account.cloudformation.add_stack(parameters={"Tls": "off"}, outputs={"SnapshotsBucket": "bucket"})
    account.lambda_.functions["etcd-etcd-resize"] = lambda event: responses[event["restore_prefix"]["action"]]
    for key in (NEW_SNAPSHOT_KEY, "etcd/client/restore-proof"):
        account.s3.add_object("bucket", key, b"content")
    return account


def show_restore_in_another_region() -> str:
    account = FakeAccount(clock=FakeClock(now=NOW))
    account.s3.buckets["my-copies"] = account.region
    parameters = {"ClusterName": "etcd", "ClusterSize": "3", "SnapshotCopyBucket": "my-copies"}
    for name, content in {
        "snapshots/20270104T140000Z-r48210-etcd-2.db": build_snapshot(),
        "authority.json": b"",
        "parameters.json": json.dumps(parameters).encode(),
    }.items():
        account.s3.add_object("my-copies", f"{ACCOUNT_ID}/us-east-1/etcd/{name}", content)
    output = run(account, "restore s3://my-copies/ --region eu-west-1")
    return select_lines(output, "^The cluster starts", "left out", "is a new stack", "^The network")


# --- The stack ---


def show_failed_deployment() -> str:
    world = create_stack(3)
    world.install_error = "curl: (22) The requested URL returned error: 404"
    account = DamagedCluster(world).account
    run(account, "replace etcd-2", exit_status=1)
    return account.run("etcd-resize why").output


def show_waiting_deployment() -> str:
    account = FakeAccount(clock=FakeClock(now=NOW))
    stack = add_cluster(account)
    stack.set_status("UPDATE_IN_PROGRESS")
    stack.add_event("Cluster", ResourceRecord("Custom::EtcdCluster", "Cluster", "UPDATE_IN_PROGRESS"))

    plan = "plan: 3 → 5 members (etcd-4, etcd-5): wait: etcd-4 is still installing etcd"
    account.logs.events[PROVIDER_LOG_GROUP] = [{"timestamp": (NOW + 1) * 1000, "message": plan}]
    account.clock.sleep(301)
    return select_lines(account.run("etcd-resize status").output, "UPDATE_IN_PROGRESS", "^Current step")


def show_denied_call() -> str:
    account = FakeAccount(clock=FakeClock(now=NOW))
    stack = account.cloudformation.add_stack(parameters={"ClusterSize": "3"})
    denial = (
        f"User: arn:aws:sts::{ACCOUNT_ID}:assumed-role/etcd-resize/AWSCloudFormation is not authorized to perform:"
        " logs:PutRetentionPolicy because no identity-based policy allows the logs:PutRetentionPolicy action"
    )
    stack.set_status("CREATE_IN_PROGRESS")
    stack.add_event("ProviderLogs", ResourceRecord("AWS::Logs::LogGroup", "", "CREATE_FAILED", denial))
    stack.set_status("ROLLBACK_IN_PROGRESS", "ROLLBACK_COMPLETE")
    output = account.run("etcd-resize why").output
    return select_lines(output, "ProviderLogs", "^User:", "^Next:")


def show_deletion_with_unsaved_writes() -> str:
    cluster = DamagedCluster(create_stack(3))
    cluster.fail_operation("DELETE_FAILED")
    output = run(cluster.account, "delete", exit_status=1)
    return select_lines(output, "^nothing was deleted", r"^[13]\. ", "--without-snapshot")


def show_repair_of_deleted_alarm() -> str:
    world = create_stack(3)
    world.deleted_resources = [DELETED_ALARM]
    return select_lines(run(connect(world), "repair"), "^- create", "^Type", "^etcd is fine")


def show_missing_rule() -> str:
    cluster = SimulatedCluster(create_monitored_stack())
    cluster.stack.template = json.loads(json.dumps(TEMPLATE, default=str))
    groups = {"MemberSecurityGroup": "sg-0a1b2c3d", "ProviderSecurityGroup": "sg-0e4f5a6b"}
    for logical_id, group in groups.items():
        cluster.stack.resources[logical_id] = ResourceRecord("AWS::EC2::SecurityGroup", group)
    cluster.stack.resources["MembersReachMembers"] = ResourceRecord("AWS::EC2::SecurityGroupIngress", "sgr-1")
    members, functions = groups.values()
    rule = {
        "IpProtocol": "tcp",
        "FromPort": 2378,
        "ToPort": 2379,
        "UserIdGroupPairs": [{"GroupId": functions}],
    }
    cluster.account.responses["describe_security_groups"] = {
        "SecurityGroups": [{"GroupId": members, "IpPermissions": [rule]}]
    }
    output = read_findings(cluster.account, r"\(the members\)", "^Next:")
    return cut_line_after(output, "(the members):")


def show_disabled_health_check() -> str:
    account = connect(create_monitored_stack())
    account.events.rules["etcd-etcd-health"] = "DISABLED"
    return read_findings(account, "schedule", "^Next:")


def show_unresolved_names() -> str:
    world = furnish(MonitoredNamedStack())
    failure_scenarios.disassociate_zone(world)
    output = read_findings(connect(world), "does not resolve")
    return cut_line_after(output, "has the records:")


def show_old_snapshot() -> str:
    world = create_monitored_stack()
    failure_scenarios.advance_three_days(world)
    return read_findings(connect_with_schedules(world), "snapshot")


def show_blocked_healing() -> str:
    world = create_monitored_stack()
    failure_scenarios.remove_service_role(world)
    output = read_findings(connect_with_schedules(world), "service role", "^Next:")
    return cut_line_after(output, "replaced automatically:")


def connect_with_schedules(world: MonitoredStack) -> FakeAccount:
    """Return the account of a stack whose health function expects snapshots, and has healing turned on."""
    account = connect(world)
    account.lambda_.functions["etcd-etcd-health"] = lambda _: failure_scenarios.build_report_with_healing(
        world
    )
    return account


# --- Certificates ---


def show_expiring_certificate() -> str:
    return read_findings_after(
        failure_scenarios.add_expiring_client_certificate, "expires", "^Next:", Tls="on"
    )


def show_revocation() -> str:
    world = create_monitored_stack(Tls="on")
    failure_scenarios.add_expiring_client_certificate(world)
    account = connect(world)
    run(account, "client renew orders")
    return run(account, "client revoke orders --old --disconnect")
