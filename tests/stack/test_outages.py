"""Somebody is woken at night, and follows ``etcd-resize status`` word for word until all is well."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.certificates import pki
from etcd_resize.errors import EtcdResizeError, Retryable
from etcd_resize.etcd.client import client
from playground.client.local import Playground
from playground.faults.rows.refreshing import this_hour
from playground.host.tools import ROOT
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines import images
from tests.stack.test_auth import printed_password
from tests.support.desk import Desk

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

pytestmark = [pytest.mark.stack, pytest.mark.timeout(900)]

MOST = 3
"""How many commands a repair may take."""
DAY_SECONDS = 86400
STATE = "stacks/night/state.json"
QUOTA = 100_000_000
"""The smallest quota that the template accepts."""
VALUE = "-" * 10**6
SLOW = ["strace", "-f", "-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=900000"]
"""Makes each write to the volume of a process take 0.9 seconds."""


class Night:
    """A healthy cluster of three, and somebody who knows only one command."""

    def __init__(self, playground: Playground, folder: Path) -> None:
        self.world = World(playground, "night")
        self.world.resize(3, QuotaBackendBytes=str(QUOTA))
        self.ending = ExitStack()
        self.desk = Desk(self.world, folder / "desk")
        self.desk.keep(['eval "$(etcd-resize connect)"'])

        self._s3, self._bucket = playground.client("s3"), playground.outputs("night")["SnapshotsBucket"]

    def stored(self, name: str) -> dict[str, Any]:
        """An object of the cluster in the bucket."""
        answer = self._s3.get_object(Bucket=self._bucket, Key=f"night/{name}")
        return dict(json.loads(answer["Body"].read()))

    def store(self, name: str, record: Mapping[str, Any]) -> None:
        """Write an object."""
        self._s3.put_object(Bucket=self._bucket, Key=f"night/{name}", Body=json.dumps(record).encode())

    def delete(self, prefix: str) -> None:
        """Delete the objects whose names begin so."""
        for stored in self._s3.list_objects_v2(Bucket=self._bucket, Prefix=f"night/{prefix}").get(
            "Contents", ()
        ):
            self._s3.delete_object(Bucket=self._bucket, Key=stored["Key"])

    def set_alarms(self, names: str, state: str) -> None:
        """Let CloudWatch say this of these alarms, which has no metrics here."""
        cloudwatch = self.world.playground.client("cloudwatch")
        alarms = [
            alarm["AlarmName"]
            for alarm in cloudwatch.describe_alarms(AlarmNamePrefix="night-Watch-")["MetricAlarms"]
        ]
        for name in names.split():
            (alarm,) = (alarm for alarm in alarms if f"-{name}Alarm" in alarm)
            cloudwatch.set_alarm_state(AlarmName=alarm, StateValue=state, StateReason="a test")

    def status(self) -> str:
        return self.desk.type(["etcd-resize status || true"])

    def next_command(self) -> str:
        """The last line of ``status``."""
        match = re.search(r"^Next: (.+)$", self.status(), re.MULTILINE)
        return match[1] if match else ""

    def mend(self, answers: str = MOST * "night\n") -> list[str]:
        """Do what ``status`` says until it says nothing more. Returns the commands."""
        commands, printed = list[str](), ""
        while command := self.next_command():
            commands.append(command.replace(" --stack night", ""))
            assert len(commands) <= MOST, printed
            # it asks for the name of the stack, and returns 1 if there is more to do
            printed = self.desk.type([f"{command} || true"], answers=answers)
        return commands


@pytest.fixture(scope="module")
def night(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Night]:
    created = Night(playground, tmp_path_factory.mktemp("night"))
    with created.ending:
        yield created
    created.world.end()


def loses_power(night: Night) -> None:
    night.world.kill(2)


def is_stopped(night: Night) -> None:
    instance = night.world.machine(2).instance
    night.world.playground.release(instance)
    night.world.playground.client("ec2").stop_instances(InstanceIds=[instance])


def is_terminated(night: Night) -> None:
    instance = night.world.machine(2).instance
    night.world.playground.release(instance)
    night.world.playground.client("ec2").terminate_instances(InstanceIds=[instance])


def all_are_stopped(night: Night) -> None:
    instances = [machine.instance for machine in night.world.machines]
    night.world.playground.release(*instances)
    night.world.playground.client("ec2").stop_instances(InstanceIds=instances)


def two_are_terminated(night: Night) -> None:
    instances = [night.world.machine(number).instance for number in (1, 3)]
    night.world.playground.release(*instances)
    night.world.playground.client("ec2").terminate_instances(InstanceIds=instances)


def two_are_removed(night: Night) -> None:
    for name in ("night-1", "night-3"):

        def is_removed(name: str = name) -> bool:
            with suppress(Retryable), night.world.gateway() as gateway:
                gateway.remove(next(member for member in gateway.view().members if member.name == name))
            return name not in night.world.names()

        wait_until(is_removed, f"somebody removes {name}")


def others_add_a_member(night: Night) -> None:
    """etcd refuses that until all members have been connected for five seconds."""
    night.desk.type(
        ["until etcdctl member add by-hand --peer-urls=https://127.0.0.254:2380; do sleep 1; done"]
    )


def a_tag_is_removed(night: Night) -> None:
    instance = night.world.machine(2).instance
    tags = [{"Key": "etcd-resize:provider"}]
    night.world.playground.client("ec2").delete_tags(Resources=[instance], Tags=tags)


def an_object_is_deleted(night: Night) -> None:
    night.delete(STATE)


def the_authority_is_deleted(night: Night) -> None:
    """No certificate can be renewed then."""
    night.delete("pki/authority")


def a_schedule_is_disabled(night: Night) -> None:
    night.world.playground.client("events").disable_rule(Name="night-etcd-health")


def raise_alarm(night: Night, kind: int) -> None:
    """Let the second member raise one of etcd's alarms, by its number."""
    member = next(member for member in night.world.view().members if member.name == "night-2")
    request = etcdrpc.AlarmRequest(action=etcdrpc.AlarmRequest.ACTIVATE, memberID=member.id, alarm=kind)
    with client(night.world.endpoints[0], night.world.client_bundle(), timeout=5) as connection:
        connection.maintenancestub.Alarm(request, 5)


def was_full(night: Night) -> None:
    """Somebody has deleted keys and defragmented, but the alarm stays."""
    raise_alarm(night, 1)


def data_differ(night: Night) -> None:
    raise_alarm(night, 2)


def is_full(night: Night) -> None:
    with night.world.gateway() as gateway:
        for number in range(2 * QUOTA // len(VALUE)):
            with suppress(EtcdResizeError):
                if (view := gateway.view()).alarms:
                    break
                gateway.write(view.voters[0], f"/full/{number}", VALUE)
        wait_until(lambda: gateway.view().alarms, "it is full")


def has_a_slow_volume(night: Night) -> None:
    """The leader, while clients write. No read is answered in time."""
    if not shutil.which(SLOW[0]):
        pytest.skip(f"there is no {SLOW[0]} here")
    leader = night.world.view().leader
    machine = next(machine for machine in night.world.machines if leader and machine.name == leader.name)
    writes = "timeout 120 sh -c 'while :; do etcdctl put load now || :; done' >writes 2>&1 &"
    night.desk.type([writes])
    wait_until((night.desk.folder / "writes").read_text, "clients write")
    slowing = subprocess.Popen([*SLOW, "-p", str(machine.pid)], stderr=subprocess.DEVNULL)
    for end in (slowing.wait, slowing.kill):  # it also ends with etcd
        night.ending.callback(end)
    status = Path(f"/proc/{machine.pid}/status")
    wait_until(lambda: f"TracerPid:\t{slowing.pid}\n" in status.read_text(), "its volume is slow")


def an_update_fails(night: Night) -> None:
    """It is rolled back, so there is nothing to mend."""
    refused = night.world.deploy(3, EtcdVersion="3.6.71")
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"


def a_rollback_fails(night: Night) -> None:
    with night.world.ordered("hold", "Update Custom::EtcdCluster"):
        night.world.begin(4)
        wait_until(lambda: len(night.world.machines) > 3, "the new instance runs", patience=60)
        an_object_is_deleted(night)
    assert night.world.rest() == "UPDATE_ROLLBACK_FAILED"


def a_snapshot_is_bad(night: Night) -> None:
    checked = {"at": time.time(), "snapshot": "s3://b/night/snapshots/1", "problem": "does not restore it"}
    night.store("stacks/night/checked.json", checked)


def snapshots_fail(night: Night) -> None:
    """There is none, and the cluster is three days old."""
    night.delete("snapshots/")
    state = night.stored(STATE)
    state["turn"]["since"] -= 3 * DAY_SECONDS
    night.store(STATE, state)


def a_certificate_expires(night: Night) -> None:
    """That of the functions, in twenty days."""
    authority = night.stored("pki/authority")
    signed_at = time.time() - (pki.CERTIFICATE_DAYS - 20) * DAY_SECONDS
    expiring = pki.for_client(
        pki.Authority(authority["certificate"], authority["key"]), pki.FUNCTION, signed_at
    )
    shown = {"certificate": expiring.certificate, "key": expiring.key, "expires": str(expiring.expires)}
    night.store("pki/function", night.stored("pki/function") | shown)


def nobody_may_heal(night: Night) -> None:
    """Healing needs a service role, and the stack has none."""
    night.world.resize(3, HealAfterMinutes="60")


def a_newer_image_does_not_boot(night: Night) -> None:
    """A mistake in the image, which is corrected later."""
    newest = {images.TRIXIE.parameter(): "ami-0fedcba9876543210"}
    for order, text in (("cold", "night-etcd-health"), ("images.json", json.dumps(newest))):
        night.ending.enter_context(night.world.ordered(order, text))
    with night.world.ordered("never-boot"):
        night.world.take_role(RefreshDays="1", RefreshHour=this_hour())
        wait_until(lambda: "ROLLBACK" in night.world.status, "the stack has tried it", patience=200)
        night.world.rest()


def nothing(_: Night) -> None:
    """An alarm goes on for minutes after its cause is over."""


TROUBLES: dict[Callable[[Night], None], tuple[str, list[str]]] = {
    is_terminated: ("UnhealthyMembers", ["etcd-resize replace night-2"]),
    others_add_a_member: ("MembersOff", ["etcd-resize repair"]),
    a_tag_is_removed: ("", ["etcd-resize repair"]),
    data_differ: ("Etcd", ["etcd-resize repair", "etcd-resize replace night-2"]),
    two_are_terminated: ("NoLeader UnhealthyMembers", ["etcd-resize repair"]),
    an_update_fails: ("FailedResize", []),
    loses_power: ("UnhealthyMembers", ["etcd-resize restart night-2"]),
    is_stopped: ("UnhealthyMembers", ["etcd-resize restart night-2"]),
    all_are_stopped: ("NoLeader", ["etcd-resize repair"]),
    two_are_removed: ("MembersOff", ["etcd-resize replace night-1 night-3"]),
    an_object_is_deleted: ("HealthErrors", ["etcd-resize repair"]),
    the_authority_is_deleted: ("ProviderErrors", ["etcd-resize repair"]),
    a_schedule_is_disabled: ("HealthSilent", ["etcd-resize repair"]),
    was_full: ("Etcd", ["etcd-resize repair"]),
    a_rollback_fails: ("FailedResize", ["etcd-resize repair"]),
    snapshots_fail: (
        "SnapshotAge MaintenanceErrors",
        ["etcd-resize snapshot", "etcd-resize snapshot --check"],
    ),
    a_snapshot_is_bad: ("SnapshotCheck", ["etcd-resize snapshot --check"]),
    a_certificate_expires: ("Certificate", ["etcd-resize repair"]),
    nothing: ("UnhealthyMembers", []),
    has_a_slow_volume: ("", ["(etcd-resize repair; )?etcd-resize replace night-."]),
    is_full: ("Quota Etcd", [f"etcd-resize replace --all QuotaBackendBytes={2 * QUOTA}"]),
    nobody_may_heal: ("HealingOff", ["etcd-resize role && etcd-resize deploy HealAfterMinutes=120"]),
    a_newer_image_does_not_boot: (
        "RefreshFailed",
        ["etcd-resize deploy (HealAfterMinutes=240|RefreshDays=2)", "etcd-resize replace --all"],
    ),
}
"""What happens, the alarms that fire, and the commands that follow."""
OF_EACH_KIND = 6
"""So many of them, the first ones, run in CI."""


def test_each_alarm_has_its_trouble() -> None:
    alarms = re.findall(r"^  (\w+)Alarm:$", (ROOT / "watch.yaml").read_text(encoding="utf-8"), re.MULTILINE)
    assert alarms
    assert set(alarms) == {alarm for names, _ in TROUBLES.values() for alarm in names.split()}


@pytest.mark.parametrize(
    "cause",
    [
        pytest.param(
            cause, marks=pytest.mark.ci if number < OF_EACH_KIND else pytest.mark.long, id=cause.__name__
        )
        for number, cause in enumerate(TROUBLES)
    ],
)
def test_each_trouble_ends_with_the_commands_that_status_says(
    cause: Callable[[Night], None], night: Night
) -> None:
    alarms, expected = TROUBLES[cause]
    cause(night)
    night.set_alarms(alarms, "ALARM")
    commands = night.mend()
    assert re.fullmatch("; ".join(expected), "; ".join(commands)), commands
    night.world.wait_whole(3)
    night.set_alarms(alarms, "OK")


@pytest.mark.long
def test_advice_ends_if_the_service_role_lacks_a_permission(night: Night) -> None:
    """``status`` named ``repair`` again and again. After the rollback, it advised to replace a healthy member."""
    night.desk.type(["etcd-resize role", "etcd-resize deploy --role-arn etcd-resize HealAfterMinutes=30"])
    iam, policy = night.world.playground.client("iam"), {"RoleName": "etcd-resize", "PolicyName": "lacking"}
    denied = {"Effect": "Deny", "Action": "ec2:DescribeVpcs", "Resource": "*"}
    iam.put_role_policy(**policy, PolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": denied}))
    members = night.world.frozen()
    night.desk.type(["! etcd-resize resize 4"])
    assert night.world.status == "UPDATE_ROLLBACK_FAILED"

    assert night.mend() == ["etcd-resize role && etcd-resize repair"]
    _, ran_into = night.status().split("etcd-resize repair was run at")
    assert "is not authorized to perform: ec2:DescribeVpcs" in ran_into

    iam.delete_role_policy(**policy)
    night.desk.type(["etcd-resize repair --yes"])
    assert night.mend() == ["etcd-resize role && etcd-resize deploy HealAfterMinutes=45"]
    assert (night.world.status, night.world.frozen()) == ("UPDATE_COMPLETE", members)


@pytest.mark.ci
def test_advice_ends_with_a_wrong_password_and_a_dead_member(night: Night) -> None:
    """``status`` named no command."""
    secrets = night.world.playground.client("secretsmanager")
    secrets.create_secret(Name="night/resizer", SecretString="the old one")
    night.desk.type(["etcd-resize deploy EtcdUser=resizer EtcdPasswordSecret=night/resizer"])
    admin = printed_password(night.desk.type(["etcd-resize user add admin --root"]))
    night.desk.type(["etcd-resize user enable-auth --yes"])
    secrets.put_secret_value(SecretId="night/resizer", SecretString="rotated")
    night.world.kill(2)
    assert night.mend(answers=f"rotated\nrotated\n{admin}\n") == [
        "etcdctl --user admin user passwd resizer",
        "etcd-resize restart night-2",
    ]
    assert night.status().startswith("night is fine: 3 of 3")
    night.desk.type(["etcd-resize user disable-auth --yes"])
