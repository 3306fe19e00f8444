"""Drive one stack in the playground, and inject faults into its functions and machines.

`invariants.py` checks what must hold after every fault.
"""

from __future__ import annotations

import contextlib
import json
import os
import ssl
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from etcd_resize.errors import EtcdResizeError, Retryable
from etcd_resize.model.membership import Member
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.faults.mailbox import ResponseMailbox
from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load import client_bundle
from playground.load.observer import Observation
from playground.load.world import Record, World
from playground.load.write_stream import WriteStream
from playground.machines import machines, network
from playground.machines.machines import Machine

RETRY_DELAYS_SECONDS = "1", "2"
"""The delays after which Lambda retries the event of a function that died. On AWS, they are one and two minutes."""
COMMAND_TIMEOUT_SECONDS = 300.0
MAX_QUESTION_COUNT = 5
"""How many confirmations one command line may ask for."""
INJECTION_POINT_TIMEOUT_SECONDS = 180.0
"""A late point follows the replacement of all members, which takes more than a minute on a busy computer."""


class FaultWorld(World):
    """A stack driver that can inject faults through control files, and that collects failed expectations."""

    def __init__(self, playground: Playground, stack: str) -> None:
        super().__init__(playground, stack)
        self.control_directory = playground.control_dir / stack
        self.problems: list[str] = []
        """One sentence for each expectation that failed."""
        self.seeds: tuple[str, ...] = ()
        """The client URLs of the existing cluster that the stack joins, if any."""
        self.observations: Sequence[Observation] = ()
        """The views of the cluster during the fault. Consecutive polls with the same result share one entry."""
        self.write_stream: WriteStream
        """The client that writes during the current fault. The runner sets it."""
        self.lost_writes: list[int] = []
        """The numbers of the lost writes, if the fault deletes the stack and therefore checks them itself."""
        self.outcome: tuple[str, str] | None = None
        """The stack's status and failure reason to report, if the fault goes on to delete the stack."""
        self.generated_faults: tuple[str, ...] = ()
        """The names of the faults that the current one has generated."""
        self.shell_options: tuple[str, ...] = ()
        """The arguments of ``env`` that set the folder and the variables for ``run_shell_line``."""
        self._own_zone_id = ""
        self.control_directory.mkdir(parents=True, exist_ok=True)
        self.reset_control_files()

    # ---- User actions ----

    @contextlib.contextmanager
    def resize_in_background(self, size: int, **parameters: str) -> Iterator[None]:
        """Start a resize, run the ``with`` block while the stack updates, and then wait for the update to end.

        If fault injection has paused the Lambda function, the function is resumed at the end of the block.
        """
        self.start_deploy(size, **parameters)
        try:
            yield
        finally:
            self.write_control_file("go-on")
            self.wait_for_stack_operation()

    def cancel_resize_at(self, point: str, size: int, **parameters: str) -> None:
        """Start a resize, pause the Lambda function at the injection point ``point``, and cancel the stack update.

        After the rollback has finished, resume the function and wait until it has finished its event.
        """
        self.write_control_file("points", f"{point} pause")
        self.start_deploy(size, **parameters)
        self.wait_for_injection_point(point)
        self.cancel_update()
        self.finish_rollback_and_resume_function()

    def finish_rollback_and_resume_function(self) -> None:
        """Wait for the rollback of a cancelled update. Then resume its function, and wait until that has finished."""
        self.wait_for_stack_operation()
        self.write_control_file("points", "over note")
        self.write_control_file("go-on")
        self.wait_for_injection_point("over")

    def cancel_update(self) -> None:
        """Cancel the stack update that is in progress."""
        self._cloudformation.cancel_update_stack(StackName=self.stack)

    def remove_member(self, peer_url: str) -> None:
        """Remove a member as `etcdctl member remove` does, and retry until etcd accepts the removal."""

        def try_remove() -> bool:
            with self.connect() as etcd:
                member = etcd.observe_cluster().find_member_by_url(peer_url)
                if member:
                    with contextlib.suppress(Retryable):
                        etcd.remove(member)
            return self.read_cluster_view().find_member_by_url(peer_url) is None

        wait_until(try_remove, f"the member at {peer_url} is removed", 20)

    def run_repair(self) -> None:
        """Run `etcd-resize repair`. Its exit status is ignored, because the cluster may still need an update."""
        command = ("etcd-resize", "repair", "--stack", self.stack, "--yes")
        self.playground.run_command(*command, timeout=COMMAND_TIMEOUT_SECONDS, check=False)

    def run_shell_line(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run a command line as a user would, and answer its questions with the stack's name.

        The commands and their output are appended to the file ``logs/<stack>-commands.log`` in the playground.
        """
        result = self.playground.run_command(
            *("env", *self.shell_options, f"XDG_CONFIG_HOME={self.playground.directory}", "sh", "-c", line),
            timeout=COMMAND_TIMEOUT_SECONDS,
            check=False,
            answers=f"{self.stack}\n" * MAX_QUESTION_COUNT,
        )
        with (self.playground.directory / f"logs/{self.stack}-commands.log").open(
            "a", encoding="utf-8"
        ) as log:
            log.write(f"$ {line}\n{result.stdout}\n")
        return result

    def build_own_zone_parameters(self, *, is_mistyped: bool) -> dict[str, str]:
        """Return the stack parameters for a hosted zone of the user, and create that zone at the first call.

        A mistyped domain lies outside the zone, so Route 53 refuses its records.
        """
        if not self._own_zone_id:
            zone = self.playground.client("route53").create_hosted_zone(
                Name=f"{self.stack}.corp.internal",
                VPC={"VPCRegion": self.playground.region, "VPCId": self.playground.vpc_id},
                CallerReference=self.stack,
            )["HostedZone"]
            self._own_zone_id = zone["Id"].rpartition("/")[2]
        domain = f"etcd.{self.stack}.{'crop' if is_mistyped else 'corp'}.internal"
        return {"HostedZoneId": self._own_zone_id, "Domain": domain}

    def delete_stack_and_leftover_instances(self) -> None:
        """Delete a stack that is no longer needed, and terminate any instances that the deletion leaves behind.

        A failed scenario can leave an update running. It must end first, because it may be terminating instances. If
        it never ends, the stack stays, and only its instances go, so that the run can continue.
        """
        self.reset_control_files()
        with contextlib.suppress(TimeoutError):
            if self.exists:
                self.wait_for_stack_operation()
            self.tear_down()
        for machine in self.machines:
            self.terminate_instance_and_delete_interfaces(machine.instance)

    # ---- Inspection ----

    @property
    def size(self) -> int:
        """Return the value of the stack parameter ClusterSize."""
        return int(self.get_parameter("ClusterSize"))

    def get_parameter(self, name: str) -> str:
        """Return the current value of a stack parameter."""
        return self.playground.get_stack_parameters(self.id)[name]

    def build_replacement_parameters(self, *numbers: int) -> dict[str, str]:
        """Return the stack parameters that make the next update replace the members with these numbers.

        Each member's parameter ``Replace<number>`` is switched from "blue" to "green" or back.
        """
        names = [f"Replace{number}" for number in numbers]
        return {name: "green" if self.get_parameter(name) == "blue" else "blue" for name in names}

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Return the client URLs of the running machines, and of any existing cluster that the stack has joined."""
        return (*self.seeds, *super().endpoints)

    def has_quorum(self) -> bool:
        """Return whether the cluster can serve a linearizable read."""
        with contextlib.suppress(EtcdResizeError):
            return self.read_cluster_view().has_quorum
        return False

    def get_member(self, number: int) -> Member:
        """Return the member with this number, and raise PlaygroundError if there is none."""
        member = self.read_cluster_view().find_member_by_name(f"{self.stack}-{number}")
        if member is None:
            raise PlaygroundError(f"{self.stack}-{number} is not a member")
        return member

    def make_leader(self, number: int) -> None:
        """Transfer the leadership to the member with this number, and wait until that member is the leader."""
        with self.connect() as client:
            view = client.observe_cluster()
            successor = view.find_member_by_name(f"{self.stack}-{number}")
            if successor and view.leader and view.leader != successor:
                client.move_leader(view.leader, successor)
        wait_until(lambda: self._is_leader(number), f"{self.stack}-{number} is the leader")

    def _is_leader(self, number: int) -> bool:
        leader = self.read_cluster_view().leader
        return leader is not None and leader.name == f"{self.stack}-{number}"

    def wait_for_leader_number(self) -> int:
        """Wait until the cluster has a leader, and return the leader's member number."""
        wait_until(lambda: self.read_cluster_view().leader, f"{self.stack} has a leader")
        leader = self.read_cluster_view().leader
        return int(leader.name.rpartition("-")[2]) if leader else 0

    # ---- The playground's journal ----

    def has_journal_record(self, kind: str, **fields: str) -> bool:
        """Return whether the playground has logged a record of this kind with these field values for the stack."""
        return any(
            record["kind"] == kind and all(record.get(name) == value for name, value in fields.items())
            for record in self.journal_records
        )

    def wait_for_journal_record(self, kind: str, **fields: str) -> None:
        """Wait until the playground has logged a record of this kind with these field values for the stack."""
        wait_until(lambda: self.has_journal_record(kind, **fields), f"{self.stack}: {kind} {fields}")

    # ---- Control files ----

    def write_control_file(self, name: str, *lines: str) -> None:
        """Atomically write a file of fault injection rules for this stack's Lambda functions and machines."""
        temporary_file = self.control_directory / f".{name}"
        temporary_file.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
        temporary_file.replace(self.control_directory / name)

    def remove_control_files(self, *names: str) -> None:
        """Remove the named files of fault injection rules for this stack, and ignore those that do not exist."""
        for name in names:
            (self.control_directory / name).unlink(missing_ok=True)

    def reset_control_files(self) -> None:
        """Remove all fault injection rules of this stack, and restore the default delays of Lambda's retries.

        This leaves two control files: `retries`, and an empty `machines`.
        """
        for file in self.control_directory.iterdir():
            file.unlink(missing_ok=True)
        self.write_control_file("machines")
        self.write_control_file("retries", *RETRY_DELAYS_SECONDS)

    def read_control_file(self, name: str) -> list[str]:
        """Return the lines of a file in this stack's fault injection directory, or an empty list if it is missing.

        The directory holds the fault injection rules, and files that the Lambda function writes, such as `reached`.
        """
        with contextlib.suppress(FileNotFoundError):
            return (self.control_directory / name).read_text(encoding="utf-8").splitlines()
        return []

    def wait_for_injection_point(self, point: str) -> None:
        """Wait until the Lambda function has reached the named fault injection point in its code."""
        wait_until(
            lambda: point in self.read_control_file("reached"),
            f"{self.stack}: the function has reached {point}",
            INJECTION_POINT_TIMEOUT_SECONDS,
        )

    def wait_for_injection_point_or_end_of_update(self, point: str) -> bool:
        """Wait until the Lambda function has reached ``point`` or the update has ended, and return whether it has."""
        wait_until(
            lambda: point in self.read_control_file("reached") or not self.status.endswith("_IN_PROGRESS"),
            f"{self.stack}: the function has reached {point}, or the update has ended",
            INJECTION_POINT_TIMEOUT_SECONDS,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        return point in self.read_control_file("reached")

    @contextlib.contextmanager
    def pause_resize_at(self, point: str, size: int, **parameters: str) -> Iterator[None]:
        """Start a resize, and run the ``with`` block while the Lambda function is paused in the middle of it.

        ``point`` names the fault injection point at which the function pauses. After the block, resume the function
        and wait for the resize to end.
        """
        self.write_control_file("points", f"{point} pause")
        with self.resize_in_background(size, **parameters):
            self.wait_for_injection_point(point)
            yield

    def time_out_custom_resource_event(self) -> None:
        """Make the current custom resource event time out, as if its ServiceTimeout had passed."""
        self.write_control_file("time-out")
        wait_until(
            lambda: not (self.control_directory / "time-out").exists(),
            f"{self.stack}: the event has timed out",
            60,
        )

    def build_aws_call_fault_rule(self, match: str, action: str, seconds: float = 0) -> str:
        """Return a fault injection rule that denies, times out or delays the AWS requests that contain ``match``.

        The rule is a line of JSON for the control file `calls`. ``action`` is "refuse", "unreachable" or "slow",
        and ``seconds`` is the delay.
        """
        return json.dumps({"match": match, "do": action, "seconds": seconds})

    def fail_proxy(self, failure: str, times: int) -> None:
        """Make the next invocations of the proxy function fail. ``failure`` is "throttle" or "unanswered"."""
        proxy_line = f"{self.stack}-etcd-inside\n"
        (self.playground.control_dir / failure).write_text(proxy_line * times, encoding="utf-8")

    # ---- Breaking and repairing machines by hand ----

    def break_machine(self, machine: Machine, failure: str) -> Callable[[], None]:
        """Kill, pause or isolate a machine, and return a function that repairs it unless it is terminated by then.

        ``failure`` is "dies", "hangs" or "is cut off".
        """
        if failure == "is cut off":
            isolation = contextlib.ExitStack()
            isolation.enter_context(self.isolate_machines(machine))
            return isolation.close
        stop, start = (
            (self.power_off, self.power_on)
            if failure == "dies"
            else (self.playground.pause, self.playground.resume)
        )
        stop(machine)

        def repair() -> None:
            for candidate in self.machines:
                if candidate.instance == machine.instance:
                    start(candidate)

        return repair

    def kill(self, *numbers: int) -> None:
        """Power off the machines of the members with these numbers."""
        for number in numbers:
            self.power_off(self.get_machine(number))

    def restart(self, *numbers: int) -> None:
        """Start the machines of the members with these numbers again."""
        for number in numbers:
            self.power_on(self.get_machine(number))

    def power_off(self, machine: Machine) -> None:
        """Power off a machine, whether or not its etcd has started."""
        if machine.state == "booting":
            machines.kill(machine)
        else:
            self.playground.kill(machine)

    def power_on(self, machine: Machine) -> None:
        """Start a machine again, whether or not its etcd had started."""
        if machine.state == "booting":
            machines.write_desired_power_state(machine.folder, running=True)
        else:
            self.playground.restart(machine)

    @contextlib.contextmanager
    def isolate_machines(self, *machines: Machine) -> Iterator[None]:
        """Cut these machines off from the network and from each other while the block runs. This requires root."""
        with contextlib.ExitStack() as cleanup:
            for machine in machines:
                route = ("blackhole", f"{machine.address}/32", "table", "local")
                network.run_ip("route", "replace", *route)
                cleanup.callback(network.run_ip, "route", "delete", *route)
            yield

    def run_etcdctl(self, *arguments: str, endpoint: str = "") -> str:
        """Run etcdctl against all endpoints, or only against ``endpoint``, and return its output.

        etcdctl resolves names with the VPC's name server. Raise PlaygroundError if it fails.
        """
        etcdctl_path = tools.find_etcd().parent / "etcdctl"
        process = subprocess.run(
            [*self.playground.in_vpc_prefix, str(etcdctl_path), *arguments],
            env={
                "PATH": os.defpath,
                **self._write_certificates_and_build_etcdctl_env(),
                **({"ETCDCTL_ENDPOINTS": endpoint} if endpoint else {}),
            },
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )
        if process.returncode:
            raise PlaygroundError(f"etcdctl {' '.join(arguments)}: {process.stderr.strip()[-300:]}")
        return process.stdout

    def finish_failed_deletion(self) -> None:
        """Run the command that docs/incidents/failed-deletion.md gives. Raise PlaygroundError if it fails."""
        settings = f"XDG_CONFIG_HOME={self.playground.directory}"
        command = ("etcd-resize", "--stack", self.stack, "delete", "--without-snapshot", "--yes")
        self.playground.run_command("env", settings, *command, timeout=COMMAND_TIMEOUT_SECONDS)

    def create_ssl_context(self) -> ssl.SSLContext | None:
        """Return an SSL context for HTTPS requests to a member, or None if the cluster does not use TLS."""
        environment = self._write_certificates_and_build_etcdctl_env()
        if "ETCDCTL_CACERT" not in environment:
            return None
        context = ssl.create_default_context(cafile=environment["ETCDCTL_CACERT"])
        context.load_cert_chain(environment["ETCDCTL_CERT"], environment["ETCDCTL_KEY"])
        return context

    def _write_certificates_and_build_etcdctl_env(self) -> dict[str, str]:
        """Return etcdctl's environment variables, and write the client certificate files if TLS is on."""
        environment = {"ETCDCTL_ENDPOINTS": ",".join(self.endpoints)}
        credentials = self.client_bundle() if self.tls else None
        if credentials:
            environment |= client_bundle.write_bundle_files(
                credentials, self.playground.directory / "client_bundle" / self.stack
            )
        return environment

    def terminate_instance_and_delete_interfaces(self, instance: str) -> None:
        """Turn off an instance's termination protection, terminate the instance, and delete its network interfaces."""
        self.playground.unprotect_instances(instance)
        ec2 = self.playground.client("ec2")
        interfaces = [
            interface["NetworkInterfaceId"]
            for interface in ec2.describe_network_interfaces()["NetworkInterfaces"]
            if (interface.get("Attachment") or {}).get("InstanceId") == instance
        ]
        ec2.terminate_instances(InstanceIds=[instance])
        for interface in interfaces:
            ec2.delete_network_interface(NetworkInterfaceId=interface)

    # ---- Events that a fault sends directly ----

    @property
    def provider_function_name(self) -> str:
        """Return the name of the Lambda function that handles the stack's custom resources."""
        return f"{self.stack}-etcd-resize"

    def send_custom_resource_event(self, mailbox: ResponseMailbox, event: Mapping[str, Any]) -> Record:
        """Invoke the provider Lambda function with a custom resource event, and return the response that it uploads.

        The event's ResponseURL is replaced with a URL of ``mailbox``. Return an empty dictionary if no response
        arrives within 30 seconds.
        """
        url, wait_for_response = mailbox.create_response_url_and_waiter()
        payload = json.dumps({**event, "ResponseURL": url}).encode()
        self.playground.client("lambda").invoke(FunctionName=self.provider_function_name, Payload=payload)
        return wait_for_response(30.0)

    def replay_custom_resource_event(self, event: Mapping[str, Any]) -> None:
        """Invoke the provider Lambda function with an unchanged earlier event, and wait until the function returns."""
        self.playground.client("lambda").invoke(
            FunctionName=self.provider_function_name, Payload=json.dumps(event).encode()
        )

    def renew_certificates(self) -> None:
        """Invoke the provider Lambda function to renew the members' certificates, as the hourly schedule does.

        A failed invocation is ignored.
        """
        with contextlib.suppress(PlaygroundError):  # An injected fault may kill the function.
            self.playground.invoke_function(self.stack, "Provider", {"renew": True})

    def run_health_check(self) -> None:
        """Invoke the health function as the schedule does every minute. It retries a failed DNS publication."""
        self.playground.invoke_function(self.stack, "Watch/ClusterHealth")

    # ---- Expectations ----

    def expect(self, condition: object, message: str) -> None:
        """Record ``message`` as a problem if the condition is false."""
        if not condition:
            self.problems.append(message)

    def expect_unchanged_membership(self) -> None:
        """Record a problem if the set of etcd members has changed at any time during the current fault scenario."""
        memberships = {
            frozenset(member.id for member in view.members)
            for _, view, _ in self.observations
            if view.members
        }
        self.expect(len(memberships) == 1, f"the members were changed {len(memberships) - 1} times")

    def expect_stack_status(self, expected: str) -> None:
        """Record a problem unless the stack has the expected status."""
        status = self.status
        self.expect(status == expected, f"the stack is in {status}, not in {expected}: {self.failure_reason}")

    def expect_error_message(self, text: str) -> None:
        """Record a problem unless the stack's error message contains the given text."""
        reason = self.failure_reason
        self.expect(text in reason, f"the stack's error message lacks {text!r}: {reason!r}")
