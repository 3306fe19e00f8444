"""Deploy, change and inspect one stack and its cluster, for tests and benchmarks.

This module calls CloudFormation's API directly, with the template that sam built and packaged, because ``sam
deploy`` would add ten seconds to every deployment.
"""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any, Literal

from botocore.exceptions import ClientError

from etcd_resize.errors import EtcdResizeError
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.urls import build_client_url
from playground.client.account import (
    CAPABILITIES,
    DeploymentResult,
    PlaygroundError,
    delete_bucket,
    to_api_parameters,
)
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.observer import has_healthy_voters
from playground.load.write_stream import WriteStream
from playground.load.writer import WriterTiming
from playground.machines.machines import Machine

Record = dict[str, Any]

TEST_PARAMETERS = {"StabilizationSeconds": "0", "TimeoutSeconds": "180"}
"""Stack parameters that skip the stabilization period, and leave instances enough time to boot on a busy computer."""
SHORT_TIMEOUT_SECONDS = 12
SHORT_TIMEOUT_PARAMETERS = {"TimeoutSeconds": str(SHORT_TIMEOUT_SECONDS)}
"""The stack parameters for an update that is expected to time out. Its rollback restores the previous timeout."""
PRODUCTION_PARAMETERS = {"StabilizationSeconds": "5", "TimeoutSeconds": "600"}
"""The default values of the stack parameters that tests normally override."""

BACKGROUND_WRITER_TIMING = WriterTiming(pause=0.02)
"""At most 50 writes a second. The writer's default rate takes a large part of a processor from the playground."""

CLUSTER_RESOURCE_KINDS = {"Settings", "Member", "Cluster", "Voter"}
"""The types of the cluster's custom resources, without their prefix. The other custom resources set up the network."""
SUMMARIZED_MACHINE_EVENTS = {"start", "stop", "reboot", "never-booted", "refused"}
"""The kinds of machine events that ``event_summaries`` includes."""


class World:
    """A driver for one stack and its cluster, which has the same name as the stack."""

    def __init__(self, playground: Playground, stack: str) -> None:
        self.playground, self.stack = playground, stack
        self.id = stack
        """The stack's ID, which stays valid after the deletion. It is the stack's name until the ID is known."""
        self.tls = True
        self.client_bundle = client_bundle.create_bundle_loader(playground, stack)
        self._cloudformation = playground.client("cloudformation")
        self.skip_past_journal_records()

    @property
    def timeout_parameters(self) -> Mapping[str, str]:
        """Return the stack parameters that limit how long a resize may wait."""
        return TEST_PARAMETERS

    # ---- User actions ----

    def deploy(self, size: int | str, **parameters: str) -> DeploymentResult:
        """Create or update the stack with this cluster size and these parameters, and wait for the result.

        A failed deployment is reported in the result and does not raise an error. An update that changes nothing
        counts as a success.
        """
        started_at = time.monotonic()
        try:
            self.start_deploy(size, **parameters)
        except ClientError as error:
            is_unchanged = "No updates are to be performed" in str(error)
            return DeploymentResult(is_unchanged, self.status, str(error), 0, str(error))
        status = self.wait_for_stack_operation()
        ok = status in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}
        reason = "" if ok else self.failure_reason
        return DeploymentResult(ok, status, reason, round(time.monotonic() - started_at, 2), reason)

    def resize(self, size: int, **parameters: str) -> DeploymentResult:
        """Create or update the stack with this cluster size, and raise PlaygroundError if the deployment fails."""
        deployment = self.deploy(size, **parameters)
        if not deployment.ok:
            raise PlaygroundError(f"{self.stack} is in {deployment.status}: {deployment.reason}")
        return deployment

    def start_deploy(self, size: int | str, **parameters: str) -> None:
        """Start to create or update the stack, without waiting for the result.

        Raise ClientError if CloudFormation rejects the request immediately.
        """
        stack_parameters = {"ClusterSize": str(size), **parameters}
        self.tls = stack_parameters.get("Tls", "on" if self.tls else "off") == "on"
        if self.exists:
            self.playground.start_stack_update(self.stack, stack_parameters)
            return
        stack_parameters = {
            "ClusterName": self.stack,
            **self.playground.get_required_parameters(),
            **self.timeout_parameters,
            **stack_parameters,
        }
        self.id = self._cloudformation.create_stack(
            StackName=self.stack,
            TemplateURL=self.playground.get_packaged_template_url(),  # TemplateBody is limited to 51,200 bytes.
            Capabilities=list(CAPABILITIES),
            Parameters=to_api_parameters(stack_parameters),
        )["StackId"]

    def update_stack_with_new_service_role(self, **parameters: str) -> None:
        """Create a CloudFormation service role, update the stack with that role, and wait for the update to end.

        This has the same effect as ``sam deploy --role-arn``. The update also applies the given stack parameters.
        """
        role = self.playground.create_admin_role_for_cloudformation(f"{self.stack}-deployer")
        self.playground.start_stack_update(self.stack, parameters, RoleARN=role)
        self.wait_for_stack_operation()

    def delete(self) -> None:
        """Delete the stack, and raise PlaygroundError if the deletion fails."""
        if (status := self.try_delete()) != "DELETE_COMPLETE":
            raise PlaygroundError(f"{self.stack} is in {status}: {self.failure_reason}")

    def try_delete(self, mode: Literal["STANDARD", "FORCE_DELETE_STACK"] = "STANDARD") -> str:
        """Start to delete the stack, wait for the deletion to succeed or fail, and return the stack's status."""
        self.id = self.playground.get_stack_id(self.stack) if self.exists else self.id
        self._cloudformation.delete_stack(StackName=self.stack, DeletionMode=mode)
        return self.wait_for_stack_operation()

    def tear_down(self) -> None:
        """Turn off termination protection for the stack's instances, and try to delete the stack if it exists.

        A failed deletion does not raise an error. If half of the machines are down, the instances are terminated first,
        because the deletion would wait for a quorum, and then keep them. Once the stack is gone, its retained buckets
        are deleted, too, because the playground holds their objects in memory.
        """
        if self.exists:
            self._end_running_update()
            instances = [machine.instance for machine in self.machines]
            self.playground.unprotect_instances(*instances)
            if instances and 2 * sum(machine.state == "running" for machine in self.machines) <= len(
                instances
            ):
                self.playground.client("ec2").terminate_instances(InstanceIds=instances)
            self.try_delete()
        if not self.exists:
            for bucket in self.list_buckets():
                delete_bucket(self.playground.client("s3"), bucket)

    def _end_running_update(self) -> None:
        """Cancel a running update, and wait for its end, before which CloudFormation refuses a deletion."""
        status = self.playground.get_stack_status(self.stack)
        if status == "UPDATE_IN_PROGRESS":
            with suppress(ClientError):  # The update may have ended in the meantime.
                self._cloudformation.cancel_update_stack(StackName=self.stack)
        if status.startswith("UPDATE_"):
            self.playground.wait_for_stack_operation(self.stack)

    def wait_for_stack_operation(self) -> str:
        """Wait until no operation is in progress on the stack, and return the stack's status."""
        return self.playground.wait_for_stack_operation(self.id)

    def kill(self, number: int) -> None:
        """Power off the machine of the member with this number."""
        self.playground.kill(self.get_machine(number))

    def restart(self, number: int) -> None:
        """Start the machine of the member with this number again."""
        self.playground.restart(self.get_machine(number))

    # ---- Inspection ----

    @property
    def exists(self) -> bool:
        """Return whether the stack exists."""
        return self.playground.describe_stack(self.stack) is not None

    @property
    def status(self) -> str:
        """Return the stack's CloudFormation status."""
        return self.playground.get_stack_status(self.id)

    @property
    def failure_reason(self) -> str:
        """Return why the last stack operation failed, or an empty string if it did not fail."""
        return self.playground.get_failure_reason(self.id)

    @property
    def journal_records(self) -> list[Record]:
        """Return the playground's event log entries for this stack, its members' nested stacks and its machines.

        Records from before the last call of ``skip_past_journal_records`` are left out.
        """
        stack_pattern = re.compile(rf"{self.stack}(-Member\d-\w+)?")
        return [
            record
            for record in self.playground.journal.read_records()[self._journal_offset :]
            if stack_pattern.fullmatch(record.get("stack", ""))
            or record.get("name", "").startswith(f"{self.stack}-")
        ]

    def list_buckets(self) -> list[str]:
        """Return the buckets of this stack, and those that earlier stacks of its name have left."""
        names = (bucket["Name"] for bucket in self.playground.client("s3").list_buckets()["Buckets"])
        return [name for name in names if name.rpartition("-")[0] == f"{self.stack.lower()}-snapshots"]

    def skip_past_journal_records(self) -> None:
        """Make the property ``journal_records`` ignore all records that the playground has logged so far."""
        self._journal_offset = len(self.playground.journal.read_records())

    @property
    def machines(self) -> list[Machine]:
        """Return the machines of this stack's members, sorted by name.

        This includes a machine that has exactly the stack's name.
        """
        members = [
            machine
            for machine in self.playground.list_machines()
            if f"{machine.name}-".startswith(f"{self.stack}-")
        ]
        return sorted(members, key=lambda machine: machine.name)

    def get_machine(self, number: int) -> Machine:
        """Return the machine of the member with this number."""
        return next(machine for machine in self.machines if machine.name == f"{self.stack}-{number}")

    def is_machine_replaced(self, old_machine: Machine) -> bool:
        """Return whether the stack has a machine with the same name as ``old_machine`` but another instance ID."""
        return any(
            machine.name == old_machine.name and machine.instance != old_machine.instance
            for machine in self.machines
        )

    def list_termination_protected_members(self) -> list[str]:
        """Return the names of the members whose instances have termination protection."""
        return [machine.name for machine in self.machines if machine.protected]

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Return the client URLs of the running machines."""
        running = [machine for machine in self.machines if machine.state == "running"]
        return tuple(build_client_url(machine.address, tls=self.tls) for machine in running)

    @contextmanager
    def connect(self, endpoints: Sequence[str] = ()) -> Iterator[EtcdClient]:
        """Yield an ``EtcdClient`` for the given endpoints, or for all running machines, and close it afterwards."""
        client = EtcdClient(endpoints or self.endpoints, self.client_bundle() if self.tls else None)
        try:
            yield client
        finally:
            client.close()

    def read_cluster_view(self, endpoints: Sequence[str] = ()) -> ClusterView:
        """Query etcd for its members, their health and its leader. Raise EtcdResizeError if no member responds."""
        with self.connect(endpoints) as client:
            return client.observe_cluster()

    def has_healthy_voters(self, size: int) -> bool:
        """Return whether the cluster has a leader and exactly ``size`` members, all of them healthy voters."""
        with suppress(EtcdResizeError):
            return has_healthy_voters(self.read_cluster_view(), size)
        return False

    def wait_for_healthy_voters(self, size: int) -> ClusterView:
        """Wait until the cluster has a leader and exactly ``size`` members, all of them healthy voters.

        Return the state of the cluster. Raise TimeoutError if the cluster does not reach this state in time.
        """
        wait_until(lambda: self.has_healthy_voters(size), f"{self.stack}: {size} healthy voters")
        return self.read_cluster_view()

    def list_member_names(self, endpoints: Sequence[str] = ()) -> list[str]:
        """Return the sorted member names, using the peer URL for a member that has no name yet."""
        return sorted(
            member.name or member.peer_urls[0] for member in self.read_cluster_view(endpoints).members
        )

    def describe_members_by_id(self) -> dict[str, str]:
        """Map each member ID to the member's peer URL, followed by the word "learner" for a learner."""
        return {
            f"{member.id:x}": f"{member.peer_urls[0]}{' learner' if member.is_learner else ''}"
            for member in self.read_cluster_view().members
        }

    def read_membership_changes_from_etcd_log(self) -> list[str]:
        """Return the messages about added, promoted and removed members from the first machine's etcd log."""
        log = (self.machines[0].folder / "etcd.log").read_text(encoding="utf-8")
        return re.findall(r'"msg":"((?:added|removed|promoted?) [a-z ]*member[a-z ]*)"', log)

    def fingerprint_machines(self) -> dict[str, tuple[str, str, int | None]]:
        """Map each machine's name to its UserData checksum, its image ID and its process ID.

        Tests compare these values to show that a resize has neither replaced nor restarted a machine.
        """
        return {
            machine.name: (hashlib.sha256(machine.user_data).hexdigest(), machine.image, machine.pid)
            for machine in self.machines
        }

    @property
    def event_summaries(self) -> list[str]:
        """Return a short summary of each custom resource event and machine event of the cluster, in order."""
        return [text for record in self.journal_records if (text := self._summarize_journal_record(record))]

    def _summarize_journal_record(self, record: Record) -> str:
        """Summarize a custom resource event or a machine event in a few words, such as "Create Member2" or "stop 2".

        Return an empty string for any other journal record.
        """
        if record["kind"] == "event" and not record["logical"].startswith("UserData"):
            number = re.match(rf"{self.stack}-Member(\d)-", record["stack"])
            kind = record["resource"].removeprefix("Custom::Etcd")
            return (
                f"{record['request']} {kind}{number[1] if number else ''}"
                if kind in CLUSTER_RESOURCE_KINDS
                else ""
            )
        if record["kind"] == "machine" and record["what"] in SUMMARIZED_MACHINE_EVENTS:
            return f"{record['what']} {record['name'].removeprefix(f'{self.stack}-')}"
        return ""

    # ---- Background load and fault injection ----

    @contextmanager
    def write_in_background_and_verify(
        self, seeds: Sequence[str] = (), timing: WriterTiming = BACKGROUND_WRITER_TIMING
    ) -> Iterator[WriteStream]:
        """Write keys continuously while the ``with`` block runs, and then verify that no write failed or was lost.

        ``seeds`` holds the client URLs to connect to first, and defaults to those of the running machines. Raise
        PlaygroundError at the end of the block if the verification fails.
        """
        stream = WriteStream(lambda: seeds or self.endpoints, self.client_bundle, self.stack, timing)
        with closing(stream):
            stream.start()
            yield stream
            if problems := stream.stop_and_find_lost_writes() or stream.ledger.failures:
                raise PlaygroundError(f"lost or failed writes to {self.stack}: {problems[:5]}")

    @contextmanager
    def inject_fault(self, name: str, text: str = "") -> Iterator[None]:
        """Make the simulated AWS misbehave during the ``with`` block, by creating the control file ``name``.

        The file contains ``text``, and is removed when the block ends. The possible names are those of
        ``playground.server.control_files`` and of ``MachineManager``.
        """
        control_file = self.playground.control_dir / name
        control_file.write_text(f"{text}\n", encoding="utf-8")
        try:
            yield
        finally:
            control_file.unlink(missing_ok=True)
