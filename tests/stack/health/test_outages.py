"""Test that an on-call engineer can end each outage by following the advice of ``etcd-resize status`` literally."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import create_client
from etcd_resize.planning.health.evidence import SLOW_FSYNCS_FOR_WARNING
from etcd_resize.planning.replacement.self_update import UPDATE_VISIBLE_SECONDS
from playground.client.local import Playground
from playground.faults.rows.image_refresh import choose_current_hour_as_refresh_window
from playground.host.tools import ROOT
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines import images
from tests.support.stacks.passwords import parse_printed_password

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable
from tests.support.stacks.on_call import QUOTA_BYTES, OnCallSession, fill_database

pytestmark = pytest.mark.stack

DAY_SECONDS = 86400
STATE_KEY = "stacks/night/state.json"
SLOW_DISK_COMMAND = ["strace", "-f", "-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=700000"]
"""A command that delays each fdatasync of a process by 0.7 seconds.

A leader sends no heartbeat meanwhile, so the delay must stay below the election timeout even on a busy computer.
"""
WRITER_COUNT = 3


@pytest.fixture(scope="module")
def night(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> Iterator[OnCallSession]:
    created = OnCallSession(playground, tmp_path_factory.mktemp("night"))
    with created.cleanup:
        yield created
    created.world.tear_down()


def cut_power(night: OnCallSession) -> None:
    night.world.kill(2)


def stop_instance(night: OnCallSession) -> None:
    instance = night.world.get_machine(2).instance
    night.world.playground.unprotect_instances(instance)
    night.world.playground.client("ec2").stop_instances(InstanceIds=[instance])


def terminate_instance(night: OnCallSession) -> None:
    instance = night.world.get_machine(2).instance
    night.world.playground.unprotect_instances(instance)
    night.world.playground.client("ec2").terminate_instances(InstanceIds=[instance])


def stop_all_instances(night: OnCallSession) -> None:
    instances = [machine.instance for machine in night.world.machines]
    night.world.playground.unprotect_instances(*instances)
    night.world.playground.client("ec2").stop_instances(InstanceIds=instances)


def terminate_two_instances(night: OnCallSession) -> None:
    instances = [night.world.get_machine(number).instance for number in (1, 3)]
    night.world.playground.unprotect_instances(*instances)
    night.world.playground.client("ec2").terminate_instances(InstanceIds=instances)


def remove_two_members(night: OnCallSession) -> None:
    for name in ("night-1", "night-3"):

        def is_removed(name: str = name) -> bool:
            with suppress(Retryable), night.world.connect() as gateway:
                gateway.remove(
                    next(member for member in gateway.observe_cluster().members if member.name == name)
                )
            return name not in night.world.list_member_names()

        wait_until(is_removed, f"somebody removes {name}")


def add_unmanaged_member(night: OnCallSession) -> None:
    """Add a member by hand. Retry, because etcd refuses until all members have been connected for 5 seconds."""
    night.desk.run_commands(
        ["until etcdctl member add by-hand --peer-urls=https://127.0.0.254:2380; do sleep 1; done"]
    )


def remove_provider_tag(night: OnCallSession) -> None:
    instance = night.world.get_machine(2).instance
    tags = [{"Key": "etcd-resize:provider"}]
    night.world.playground.client("ec2").delete_tags(Resources=[instance], Tags=tags)


def delete_state(night: OnCallSession) -> None:
    night.delete_objects(STATE_KEY)


def delete_ca(night: OnCallSession) -> None:
    """Delete the certificate authority, without which no certificate can be renewed."""
    night.delete_objects("pki/authority")


def disable_health_schedule(night: OnCallSession) -> None:
    night.world.playground.client("events").disable_rule(Name="night-etcd-health")


def raise_alarm(night: OnCallSession, kind: int, name: str = "night-2") -> None:
    """Raise the etcd alarm with this number for a member."""
    member = next(member for member in night.world.read_cluster_view().members if member.name == name)
    request = etcdrpc.AlarmRequest(action=etcdrpc.AlarmRequest.ACTIVATE, memberID=member.id, alarm=kind)
    with create_client(night.world.endpoints[0], night.world.client_bundle(), timeout=5) as connection:
        connection.maintenancestub.Alarm(request, 5)


def leave_stale_nospace_alarm(night: OnCallSession) -> None:
    """Raise the alarm NOSPACE, as it remains after an operator has deleted keys and defragmented."""
    raise_alarm(night, 1)


def raise_corruption_alarm(night: OnCallSession) -> None:
    raise_alarm(night, 2)


def slow_down_leader_disk(night: OnCallSession) -> None:
    """Slow down the leader's disk while clients write, so that every read has to wait for a write.

    A single client leaves gaps between its writes. A read in such a gap is fast, and the cluster appears healthy.
    """
    if not shutil.which(SLOW_DISK_COMMAND[0]):
        pytest.skip(f"there is no {SLOW_DISK_COMMAND[0]} here")
    leader = night.world.read_cluster_view().leader
    assert leader is not None
    machine = next(machine for machine in night.world.machines if machine.name == leader.name)
    # The clients stop when the slow etcd has exited, so that they do not disturb the next scenario.
    writes = (
        f"timeout 600 sh -c 'while kill -0 {machine.pid}; do etcdctl put load now || :; done' >>writes 2>&1 &"
    )
    night.desk.run_commands([": >writes", *[writes] * WRITER_COUNT])
    wait_until((night.desk.folder / "writes").read_text, "clients write")
    slowing = subprocess.Popen([*SLOW_DISK_COMMAND, "-p", str(machine.pid)], stderr=subprocess.DEVNULL)
    for end in (slowing.wait, slowing.kill):  # strace also exits when etcd does.
        night.cleanup.callback(end)
    status = Path(f"/proc/{machine.pid}/status")
    wait_until(lambda: f"TracerPid:\t{slowing.pid}\n" in status.read_text(), "its volume is slow")
    with night.world.connect() as client:
        wait_until(
            lambda: any(
                metrics.slow_fsyncs is not None and metrics.slow_fsyncs >= SLOW_FSYNCS_FOR_WARNING
                for metrics in client.fetch_metrics(leader.client_urls).values()
            ),
            "the leader has counted enough slow fsyncs for a warning",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )


def fail_update(night: OnCallSession) -> None:
    """Make an update fail. It is rolled back, so there is nothing to repair."""
    refused = night.world.deploy(3, EtcdVersion="3.6.71")
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"


def fail_rollback(night: OnCallSession) -> None:
    with night.world.inject_fault("hold", "Update Custom::EtcdCluster"):
        night.world.start_deploy(4)
        wait_until(lambda: len(night.world.machines) > 3, "the new instance runs")
        delete_state(night)
    assert night.world.wait_for_stack_operation() == "UPDATE_ROLLBACK_FAILED"


def record_failed_snapshot_check(night: OnCallSession) -> None:
    checked = {"at": time.time(), "snapshot": "s3://b/night/snapshots/1", "problem": "does not restore it"}
    night.write_object("stacks/night/checked.json", checked)


def simulate_missing_snapshots(night: OnCallSession) -> None:
    """Delete all snapshots, and make the cluster appear three days old."""
    night.delete_objects("snapshots/")
    state = night.read_object(STATE_KEY)
    state["turn"]["since"] -= 3 * DAY_SECONDS
    night.write_object(STATE_KEY, state)


def install_expiring_certificate(night: OnCallSession) -> None:
    """Give the functions a certificate that expires in twenty days."""
    authority = night.read_object("pki/authority")
    signed_at = time.time() - (pki.CERTIFICATE_VALIDITY_DAYS - 20) * DAY_SECONDS
    expiring = pki.issue_client_certificate(
        pki.CaKeyPair(authority["certificate"], authority["key"]), pki.FUNCTION_SUBJECT, signed_at
    )
    certificate_fields = {
        "certificate": expiring.certificate,
        "key": expiring.key,
        "expires": str(expiring.expires),
    }
    night.write_object("pki/function", night.read_object("pki/function") | certificate_fields)


def enable_healing_without_role(night: OnCallSession) -> None:
    """Enable healing, although it needs a service role and the stack has none."""
    night.world.resize(3, HealAfterMinutes="60")


def publish_unbootable_image(night: OnCallSession) -> None:
    """Publish a newer image that fails to boot at first, and that is fixed after the stack has tried it."""
    newest = {images.TRIXIE.get_ssm_parameter_name(): "ami-0fedcba9876543210"}
    for control_file, text in (("cold", "night-etcd-health"), ("images.json", json.dumps(newest))):
        night.cleanup.enter_context(night.world.inject_fault(control_file, text))
    with night.world.inject_fault("never-boot"):
        night.world.update_stack_with_new_service_role(
            RefreshDays="1", RefreshHour=choose_current_hour_as_refresh_window(), TimeoutSeconds="40"
        )
        wait_until(lambda: "ROLLBACK" in night.world.status, "the stack has tried it")
        night.world.wait_for_stack_operation()

    # A success that follows sooner could be a stale status, and would not end the pause of the automatic updates.
    time.sleep(UPDATE_VISIBLE_SECONDS)


def schedule_retirement(night: OnCallSession) -> None:
    event = f"{night.world.get_machine(2).instance} instance-retirement 2030-01-01T00:00:00Z"
    night.cleanup.enter_context(night.world.inject_fault("scheduled-events", event))
    assert "night-2, on 2030-01-01" in night.desk.run_commands(["etcd-resize status"])  # It exits with 0.


def do_nothing(_: OnCallSession) -> None:
    """Change nothing. An alarm keeps firing for minutes after its cause is gone."""


OUTAGE_SCENARIOS: dict[Callable[[OnCallSession], None], tuple[str, list[str]]] = {
    terminate_instance: ("UnhealthyMembers", ["etcd-resize replace night-2"]),
    add_unmanaged_member: ("MembersOff", ["etcd-resize repair"]),
    raise_corruption_alarm: ("Etcd", ["etcd-resize repair", "etcd-resize replace night-2"]),
    remove_provider_tag: ("", ["etcd-resize repair"]),
    terminate_two_instances: ("NoLeader UnhealthyMembers", ["etcd-resize repair"]),
    fail_update: ("FailedResize", []),
    cut_power: ("UnhealthyMembers", ["etcd-resize restart night-2"]),
    stop_instance: ("UnhealthyMembers", ["etcd-resize restart night-2"]),
    schedule_retirement: ("", ["etcd-resize replace night-2"]),
    stop_all_instances: ("NoLeader", ["etcd-resize repair"]),
    remove_two_members: ("MembersOff", ["etcd-resize repair", "etcd-resize replace night-1 night-3"]),
    delete_state: ("HealthErrors", ["etcd-resize repair"]),
    delete_ca: ("ProviderErrors", ["etcd-resize repair"]),
    disable_health_schedule: ("HealthSilent", ["etcd-resize repair"]),
    leave_stale_nospace_alarm: ("Etcd", ["etcd-resize repair"]),
    fail_rollback: ("FailedResize", ["etcd-resize repair"]),
    simulate_missing_snapshots: (
        "SnapshotAge MaintenanceErrors",
        ["etcd-resize snapshot", "etcd-resize snapshot --check"],
    ),
    record_failed_snapshot_check: ("SnapshotCheck", ["etcd-resize snapshot --check"]),
    install_expiring_certificate: ("Certificate", ["etcd-resize repair"]),
    do_nothing: ("UnhealthyMembers UnstableMembers Disk Dns AutomaticRestart", []),
    slow_down_leader_disk: ("", ["(etcd-resize repair; )?etcd-resize replace night-."]),
    fill_database: ("Quota Etcd", [f"etcd-resize replace --all QuotaBackendBytes={2 * QUOTA_BYTES}"]),
    enable_healing_without_role: (
        "HealingOff",
        ["etcd-resize role --whole-account && etcd-resize deploy HealAfterMinutes=120"],
    ),
    publish_unbootable_image: (
        "RefreshFailed",
        ["etcd-resize deploy (HealAfterMinutes=240|RefreshDays=2)", "etcd-resize replace --all"],
    ),
}
"""The alarms that fire and the commands that ``status`` suggests, for each function that causes an outage."""
CI_SCENARIO_COUNT = 3
"""The number of scenarios, counted from the first, that run in CI."""


def test_each_alarm_has_an_outage_scenario() -> None:
    alarms = re.findall(r"^  (\w+)Alarm:$", (ROOT / "watch.yaml").read_text(encoding="utf-8"), re.MULTILINE)
    assert alarms
    assert set(alarms) == {alarm for names, _ in OUTAGE_SCENARIOS.values() for alarm in names.split()}


@pytest.mark.ci
def test_restart_and_disconnect_restart_working_members_without_a_failed_write(night: OnCallSession) -> None:
    def run_and_list_restarted_members(command: str) -> list[str]:
        before = night.world.fingerprint_machines()
        night.desk.run_commands([command])
        night.world.wait_for_healthy_voters(3)
        return sorted(name for name, now in night.world.fingerprint_machines().items() if now != before[name])

    night.desk.run_commands(["etcd-resize client add orders"])
    with night.world.write_in_background_and_verify():
        assert run_and_list_restarted_members("etcd-resize restart night-1") == ["night-1"]
        restarted = run_and_list_restarted_members("etcd-resize client revoke orders")
        assert restarted == ["night-1", "night-2", "night-3"]


@pytest.mark.ci
def test_compaction_discards_the_history_and_keeps_the_newest_value(night: OnCallSession) -> None:
    written = json.loads(night.desk.run_commands(["etcdctl put compacted old --write-out=json"]))
    read_old_value = f"etcdctl get compacted --print-value-only --rev={written['header']['revision']}"
    night.desk.run_commands(["etcdctl put compacted new"])
    assert night.desk.run_commands([read_old_value]) == "old\n"
    output = night.desk.run_commands(["etcd-resize defragment --compact"], answers="night\n")
    assert "Snapshot: s3://" in output
    assert "required revision has been compacted" in night.desk.run_commands([f"! {read_old_value}"])
    assert night.desk.run_commands(["etcdctl get compacted --print-value-only"]) == "new\n"


@pytest.mark.parametrize(
    "cause",
    [
        pytest.param(
            cause, marks=pytest.mark.ci if number < CI_SCENARIO_COUNT else pytest.mark.long, id=cause.__name__
        )
        for number, cause in enumerate(OUTAGE_SCENARIOS)
    ],
)
def test_commands_that_status_suggests_end_the_outage(
    cause: Callable[[OnCallSession], None], night: OnCallSession
) -> None:
    alarms, expected = OUTAGE_SCENARIOS[cause]
    cause(night)
    night.set_alarms(alarms, "ALARM")
    commands = night.follow_advice()
    assert re.fullmatch("; ".join(expected), "; ".join(commands)), commands
    night.world.wait_for_healthy_voters(3)
    night.set_alarms(alarms, "OK")
    assert "night is fine" in (status := night.run_status()), status


@pytest.mark.long
def test_slow_leader_steps_down_for_a_sound_member_before_a_corrupt_one_is_removed(
    night: OnCallSession,
) -> None:
    """The removal cannot come first, because the reads that must prove its safety wait for the slow leader."""
    view = night.world.read_cluster_view()
    assert view.leader
    corrupt, sound = (voter.name for voter in view.voters if voter != view.leader)
    slow_down_leader_disk(night)
    raise_alarm(night, 2, corrupt)
    night.desk.run_commands(["! etcd-resize repair"], answers="night\n")
    assert re.search(rf"^{sound} +leader", night.run_status(), re.MULTILINE)
    # The volume is fast again after a restart, because strace exits with etcd.
    night.desk.run_commands([f"etcd-resize restart {view.leader.name} || true"], answers="night\n")
    time.sleep(6)  # etcd removes no member until the others have been connected for five seconds.
    assert night.follow_advice() == ["etcd-resize repair", f"etcd-resize replace {corrupt}"]
    night.world.wait_for_healthy_voters(3)


@pytest.mark.long
def test_repair_asks_before_it_restarts_members_that_may_be_working(night: OnCallSession) -> None:
    for number in (2, 3):
        night.world.kill(number)
    assert night.run_status().startswith("It is unknown whether night works")
    assert "- restart night-2 after a confirmation" in night.desk.run_commands(
        ["etcd-resize repair --dry-run"]
    )
    assert "Restarting" not in night.desk.run_commands(["! etcd-resize repair"], answers="no\n")
    printed = night.desk.run_commands(["etcd-resize repair --yes", "etcd-resize status --wait 60"])
    assert re.findall(r"Restarting (.+?)\.", printed) == ["night-2", "night-3"]


@pytest.mark.long
def test_advice_does_not_loop_if_the_service_role_lacks_a_permission(night: OnCallSession) -> None:
    """This is a regression test: after the rollback, ``status`` used to advise replacing a healthy member."""
    night.desk.run_commands(
        ["etcd-resize role --whole-account", "etcd-resize deploy --role-arn etcd-resize HealAfterMinutes=30"]
    )
    # An earlier test lets an automatic update fail. Only a check that sees a later success ends that pause.
    night.world.playground.invoke_function(night.world.stack, "Watch/ClusterHealth")
    iam, policy = night.world.playground.client("iam"), {"RoleName": "etcd-resize", "PolicyName": "lacking"}
    denied = {"Effect": "Deny", "Action": "ec2:DescribeVpcs", "Resource": "*"}
    iam.put_role_policy(**policy, PolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": denied}))
    members = night.world.fingerprint_machines()
    try:
        night.desk.run_commands(["! etcd-resize resize 4"])
        assert night.world.status == "UPDATE_ROLLBACK_FAILED"

        assert "Next: etcd-resize --stack night repair\n" in night.run_status()  # The role is up to date.
        failure = night.desk.run_commands(["! etcd-resize repair --yes"])
        assert "is not authorized to perform: ec2:DescribeVpcs" in failure
        assert "Next:" not in failure
    finally:  # Later tests of this playground use the same role.
        iam.delete_role_policy(**policy)

    night.desk.run_commands(["etcd-resize repair --yes"])
    assert night.follow_advice() == []
    assert (night.world.status, night.world.fingerprint_machines()) == ("UPDATE_ROLLBACK_COMPLETE", members)


@pytest.mark.long
def test_advice_fixes_a_wrong_password_and_a_dead_member(night: OnCallSession) -> None:
    """This is a regression test: ``status`` used to suggest no command here."""
    # An earlier test restarts this member, and status does not suggest a second restart within an hour.
    night.desk.run_commands(["etcd-resize replace night-2"])
    secrets = night.world.playground.client("secretsmanager")
    secrets.create_secret(Name="night/resizer", SecretString="the old one")
    night.desk.run_commands(["etcd-resize deploy EtcdUser=resizer EtcdPasswordSecret=night/resizer"])
    admin = parse_printed_password(night.desk.run_commands(["etcd-resize user add admin --root"]))
    night.desk.run_commands(["etcd-resize user enable-auth --yes --no-disconnect"])
    secrets.put_secret_value(SecretId="night/resizer", SecretString="rotated")
    night.world.kill(2)
    assert night.follow_advice(answers=f"rotated\nrotated\n{admin}\n") == [
        "etcdctl --user admin user passwd resizer",
        "etcd-resize restart night-2",
    ]
    assert night.run_status().startswith("night is fine: 3 of 3")
    night.desk.run_commands(["etcd-resize user disable-auth --yes"])
