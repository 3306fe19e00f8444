"""Act as an on-call engineer who follows the advice of ``etcd-resize status`` literally."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from etcd_resize.errors import EtcdResizeError
from playground.client import advice
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

MAX_REPAIR_COMMANDS = 3
"""The maximum number of commands that a repair may take."""
QUOTA_BYTES = 100_000_000
"""The smallest quota that the template accepts."""
LARGE_VALUE = "-" * 10**6


class OnCallSession:
    """A healthy cluster of three, and an operator who knows only the command ``status``."""

    def __init__(self, playground: Playground, folder: Path) -> None:
        self.world = World(playground, "night")
        self.world.resize(3, QuotaBackendBytes=str(QUOTA_BYTES))
        self.cleanup = ExitStack()
        self.desk = DocShell(self.world, folder / "desk")
        self.desk.run_and_keep_environment(['eval "$(etcd-resize connect)"'])

        self._s3, self._bucket = playground.client("s3"), playground.get_outputs("night")["SnapshotsBucket"]

    def read_object(self, name: str) -> dict[str, Any]:
        """Read one of the cluster's JSON objects from the bucket."""
        response = self._s3.get_object(Bucket=self._bucket, Key=f"night/{name}")
        return dict(json.loads(response["Body"].read()))

    def write_object(self, name: str, record: Mapping[str, Any]) -> None:
        """Write one of the cluster's JSON objects as the functions do, without the snapshots' KMS key."""
        body = json.dumps(record).encode()
        self._s3.put_object(
            Bucket=self._bucket, Key=f"night/{name}", Body=body, ServerSideEncryption="AES256"
        )

    def delete_objects(self, prefix: str) -> None:
        """Delete the cluster's objects whose names start with this prefix."""
        for stored in self._s3.list_objects_v2(Bucket=self._bucket, Prefix=f"night/{prefix}").get(
            "Contents", ()
        ):
            self._s3.delete_object(Bucket=self._bucket, Key=stored["Key"])

    def set_alarms(self, names: str, state: str) -> None:
        """Set the state of these CloudWatch alarms, which have no metrics here."""
        cloudwatch = self.world.playground.client("cloudwatch")
        alarms = [
            alarm["AlarmName"]
            for alarm in cloudwatch.describe_alarms(AlarmNamePrefix="night-Watch-")["MetricAlarms"]
        ]
        for name in names.split():
            (alarm,) = (alarm for alarm in alarms if f"-{name}Alarm" in alarm)
            cloudwatch.set_alarm_state(AlarmName=alarm, StateValue=state, StateReason="a test")

    def run_status(self) -> str:
        return self.desk.run_commands(["etcd-resize status || true"])

    def follow_advice(self, answers: str = MAX_REPAIR_COMMANDS * "night\n") -> list[str]:
        """Run the commands that ``status`` suggests until it suggests none, and return them."""
        # A command asks for the stack's name, and exits with status 1 if more work remains.
        followed, _ = advice.follow_advice(
            self.run_status,
            lambda line: self.desk.run_commands([f"{line} || true"], answers=answers),
            MAX_REPAIR_COMMANDS,
        )
        return [step.line.replace(" --stack night", "") for step in followed]


def fill_database(night: OnCallSession, key_count: int = 1000) -> None:
    """Write large values to up to ``key_count`` keys in turn, until the database is full."""
    with night.world.connect() as gateway:
        for number in range(2 * QUOTA_BYTES // len(LARGE_VALUE)):
            with suppress(EtcdResizeError):
                if (view := gateway.observe_cluster()).alarms:
                    break
                gateway.measure_write_latency(view.voters[0], f"/full/{number % key_count}", LARGE_VALUE)
        wait_until(lambda: gateway.observe_cluster().alarms, "it is full")
