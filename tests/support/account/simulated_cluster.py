"""Put a fake stack behind the fake account, so that the command's calls reach the real functions and the fake etcd."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial

from etcd_resize.change_log import handle_and_log_changes
from etcd_resize.cloudformation.response import derive_client_endpoints
from etcd_resize.errors import EtcdResizeError
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.client_certificates import handle_client_certificate_request
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.replacement import AutomaticReplacement
from etcd_resize.recovery.isolation import handle_isolation_request
from etcd_resize.recovery.procedure import handle_recovery_request
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord, StackRecord
from tests.support.account.services.vpc import NETWORK_PARAMETERS
from tests.support.account.simulated_instances import SimulatedInstances
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_instance, get_entry_number
from tests.support.fakes.stacks.stack import FakeStack

FUNCTION_SUFFIXES = {
    "ClusterHealth": "health",
    "ClusterMaintenance": "upkeep",
    "Inside": "inside",
    "Provider": "resize",
}
"""The end of each function's name, by logical ID."""
WATCH_FUNCTIONS = {"ClusterHealth", "ClusterMaintenance"}
"""The functions that belong to the nested stack ``Watch``."""
PROVIDER_HANDLERS = {
    "client": handle_client_certificate_request,
    "isolate": handle_isolation_request,
    "recover": handle_recovery_request,
}
"""The handlers of the provider function, by the key that holds their request."""


class SimulatedCluster:
    """The stack ``etcd`` in a new account. ``world`` carries out its updates, its rollbacks and its deletion."""

    def __init__(self, world: FakeStack) -> None:
        self.world, self.account = world, FakeAccount(clock=world.clock)
        account = self.account
        self.stack = account.cloudformation.add_stack(
            events.STACK_ID,
            world.stacks.stack.status,
            apply_parameters=self._apply_parameters,
            revert_resources=self._revert_resources,
            after_status_change=self._show_status_to_functions,
        )
        self._instances = SimulatedInstances(world, account.ec2)
        self._member_stacks: dict[str, StackRecord] = {}
        self._published_revision: object = None
        self.stack.resources["Cluster"] = ResourceRecord(
            "Custom::EtcdCluster", "etcd/cluster", delete=self._delete_cluster
        )
        self.watch_stack = account.cloudformation.add_stack("etcd-Watch-ABCDEF")
        self.stack.resources["Watch"] = ResourceRecord(
            STACK_TYPE, self.watch_stack.id, delete=self.watch_stack.delete, is_independent=True
        )
        for logical_id, suffix in FUNCTION_SUFFIXES.items():
            owner = self.watch_stack if logical_id in WATCH_FUNCTIONS else self.stack
            name = f"etcd-etcd-{suffix}"
            account.lambda_.functions[name] = partial(self._invoke_function, suffix)
            owner.resources[logical_id] = ResourceRecord(
                "AWS::Lambda::Function",
                name,
                delete=partial(self._delete_function, name),
                is_independent=True,
            )
        account.s3.store, account.s3.list_placeholders = world.bucket.s3, self._list_snapshot_keys
        account.s3.copy_placeholder = self._copy_snapshot
        account.s3.delete_placeholder = lambda key: world.bucket.restorations.pop(f"s3://bucket/{key}", None)
        account.command_clock.backoff_factor = 8  # Each poll runs the whole health check.
        account.route53.dns = world.route53
        account.refresh_service = self._refresh_service

    def fail_operation(self, status: str) -> None:
        """End an operation in a failed status, and remove the resources that it would have deleted."""
        self._refresh_service("cloudformation")
        if status == "DELETE_FAILED":
            for logical_id in ("Watch", "Inside", "Provider"):
                self.stack.resources.pop(logical_id).delete()
        elif status == "ROLLBACK_COMPLETE":
            self.stack.resources.clear()
        action = "CREATE" if status.startswith("ROLLBACK_") else status.partition("_")[0]
        self.stack.set_status(f"{action}_IN_PROGRESS", status)

    # --- What the account shows ---

    def _refresh_service(self, service: str) -> None:
        if service == "ec2":
            self._instances.refresh()
        elif self._instances.finish_starts():
            self.account.command_clock.waited_seconds = 0.0
        if service == "cloudformation" and not (
            self.stack.outputs and self.stack.status.endswith("_IN_PROGRESS")
        ):
            self._refresh_stack()

    def _refresh_stack(self) -> None:
        """Show the outcome of the last update, which the test may have made without the command."""
        world = self.world
        if not world.member_entries or self._published_revision == (revision := self._get_revision()):
            return
        self._published_revision = revision
        self.stack.parameters, self.stack.outputs = self._build_parameters(), self._build_outputs()
        for logical_id, member_stack in self._member_stacks.items():
            self.stack.resources.pop(logical_id, None)
            member_stack.status = "DELETE_COMPLETE"
        self._member_stacks = {
            f"Member{get_entry_number(entry)}": self._add_member_stack(entry)
            for entry in world.member_entries
        }
        for logical_id, member_stack in self._member_stacks.items():
            self.stack.resources[logical_id] = ResourceRecord(
                STACK_TYPE, member_stack.id, delete=member_stack.delete
            )

    def _get_revision(self) -> object:
        return [*self.world.member_entries], {**self.world.settings}

    def _build_parameters(self) -> dict[str, str]:
        settings = events.SETTINGS | self.world.settings
        return {
            **{name: settings.get(name, default) for name, default in TEMPLATE_DEFAULTS.items()},
            **NETWORK_PARAMETERS,
            "ImageId": TEMPLATE_DEFAULTS["ImageId"],
            "Domain": settings["Domain"] or "off",
            "ClusterSize": str(len(self.world.member_entries)),
        }

    def _build_outputs(self) -> dict[str, str]:
        numbers = map(get_entry_number, self.world.member_entries)
        state = self.world.bucket.states[events.STATE_PREFIX][0]
        response = dict(state.response)
        settings = events.SETTINGS | self.world.settings
        return {
            "Provider": events.FUNCTION_ARN,
            "SnapshotsBucket": "bucket",
            "ReplaceOne": " ".join(f"Replace{number}=green" for number in numbers),
            "ClientEndpoints": derive_client_endpoints(
                state, settings["Domain"], tls=settings["Tls"] != "off"
            ),
            "EtcdVersion": response.get("Version", ""),
            "MemberList": response.get("MemberList", ""),
        }

    def _add_member_stack(self, entry: str) -> StackRecord:
        instance_id = get_entry_instance(entry)
        instance = ResourceRecord(
            "AWS::EC2::Instance", instance_id, delete=partial(self._instances.terminate, instance_id)
        )
        return self.account.cloudformation.add_stack(
            events.build_nested_stack_id(get_entry_number(entry)),
            outputs={"Listed": entry},
            resources={"Instance": instance},
            template={"Resources": {}},
            details={"RootId": events.STACK_ID},
        )

    def _list_snapshot_keys(self) -> list[str]:
        """Return the keys of the fake snapshots. The fake bucket lists those of the functions without their folder."""
        bucket = self.world.bucket
        return [
            uri.removeprefix("s3://bucket/")
            if uri.startswith("s3://")
            else f"{uri.replace('/', '/snapshots/', 1)}.db"
            for uri in (*bucket.snapshots, *bucket.restorations)
        ]

    def _copy_snapshot(self, source_key: str, target_key: str) -> None:
        bucket, source, target = self.world.bucket, f"s3://bucket/{source_key}", f"s3://bucket/{target_key}"
        bucket.restorations[target] = replace(bucket.restorations[source], uri=target)
        if source in bucket.surveys:
            bucket.surveys[target] = bucket.surveys[source]

    # --- CloudFormation ---

    def _show_status_to_functions(self) -> None:
        stacks = self.world.stacks
        stacks.stack = replace(stacks.stack, status=StackStatus(self.stack.status))

    def _apply_parameters(self, changes: Mapping[str, str]) -> str:
        size = int(self.stack.parameters["ClusterSize"])
        # The simulated instances have no subnets, so a move to another zone is an ordinary replacement.
        settings = {
            name: value for name, value in changes.items() if name not in {"ClusterSize", "SubnetIds"}
        }
        if replacement := changes.get("AutomaticReplacement"):
            numbers = AutomaticReplacement.parse(replacement).members or range(1, size + 1)
            settings |= {f"Replace{number}": "new" for number in numbers}
        return self.world.deploy(size, **settings).reason

    def _revert_resources(self, skipped: Collection[str]) -> str:
        """Roll back an update that has changed the settings and the tags, and so has touched each instance."""
        world = self.world
        failed = {
            f"{stack.name}.Instance": stack
            for stack in self._member_stacks.values()
            if stack.resources["Instance"].status == "UPDATE_FAILED"
        }
        for name in skipped:
            assert name in failed, f"CloudFormation cannot skip {name}, which has not failed"
            failed[name].set_resource_status("Instance", "UPDATE_COMPLETE")
        try:
            world.roll_back_settings(world.settings)
            if reason := self._revert_instances():
                return reason
            world.roll_back_cluster(world.member_entries)
        except EtcdResizeError as error:
            self.stack.set_resource_status("Cluster", "UPDATE_FAILED", str(error))
            return str(error)
        self.stack.set_resource_status("Cluster", "UPDATE_COMPLETE")
        return ""

    def _revert_instances(self) -> str:
        for stack in self._member_stacks.values():
            instance = stack.resources["Instance"]
            stack.set_status("UPDATE_ROLLBACK_IN_PROGRESS")
            if (
                instance.status != "UPDATE_COMPLETE"
                and instance.physical_id in self.world.instances.terminated
            ):
                stack.set_resource_status("Instance", "UPDATE_FAILED", "The instance does not exist")
                stack.set_status("UPDATE_ROLLBACK_FAILED")
                return instance.reason
            stack.set_status("UPDATE_ROLLBACK_COMPLETE")
        return ""

    def _delete_cluster(self) -> str:
        if "Provider" not in self.stack.resources:
            return "Function not found"
        try:
            self.world.delete()
        except EtcdResizeError as error:
            return str(error)
        return ""

    # --- Lambda ---

    def _delete_function(self, name: str) -> str:
        del self.account.lambda_.functions[name]
        return ""

    def _invoke_function(self, suffix: str, event: Document) -> object:
        return handle_and_log_changes(suffix, lambda *_: self._run_handler(suffix, event), event, None)

    def _run_handler(self, suffix: str, event: Document) -> object:
        world = self.world
        with world.lambda_limit.limit_invocation():
            match suffix, event:
                case "health", _:
                    return self._check_health(event)
                case "upkeep", _:
                    return run_maintenance_action(world.stack(), event, world.budget)
                case "inside", _:
                    return world.create_services().proxy.invoke(event, world.budget)
                case "resize", {"renew": True}:
                    return renew_certificates_of_all_stacks(world.create_services())
                case "resize", _ if envelopes := event.keys() & PROVIDER_HANDLERS.keys():
                    (envelope,) = envelopes
                    return PROVIDER_HANDLERS[envelope](world.create_services(), event[envelope], world.budget)
        raise AssertionError(f"the simulated function {suffix} does not know the event {event}")

    def _check_health(self, event: Document) -> object:
        report = check_cluster_health(self.world.stack(), read_only=True, on_demand=True)
        assert report
        return serialize_report(report)
