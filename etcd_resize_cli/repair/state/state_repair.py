"""Repair the stored state in the stack's bucket. Repairs are planned first, then shown, and then performed.

The Lambda functions can neither delete an object nor read an old version, so these repairs use the user's
permissions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from etcd_resize.model.certificates.certificate_operations import RenewStackCertificates
from etcd_resize.model.records import get_member_record_key
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.invocations import send_request
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.confirmation.terms import Consequence
from etcd_resize_cli.repair.planned_repairs import Repair
from etcd_resize_cli.repair.state.ca_trust import CaTrust
from etcd_resize_cli.repair.state.cluster_connection import ClusterConnection
from etcd_resize_cli.repair.state.object_versions import ObjectHistory
from etcd_resize_cli.repair.state.state_bucket import (
    CA_OBJECT_NAME,
    FUNCTION_CERTIFICATE_OBJECT_NAME,
    StateBucket,
)
from etcd_resize_cli.repair.state.state_writer import StateWriter


@dataclass(frozen=True)
class StateDiagnosis:
    """The result of checking the stored state."""

    repairs: tuple[Repair, ...]
    """The repairs, in the order in which they must be performed."""
    permanent_loss: str = ""
    """A message about what no repair can restore and what to do, or empty if nothing is lost."""


def diagnose_stored_state(account: Account, stack: Stack) -> StateDiagnosis:
    """Check the cluster's state files in its S3 bucket, and return the repairs that they need.

    The repairs are not performed.
    """
    stored_state = StoredState(account, stack)
    return StateDiagnosis(tuple(stored_state.plan_repairs()), stored_state.trust.permanent_ca_loss_message)


class StoredState:
    """The stored state of a cluster: the objects that the stack's Lambda functions have written to the bucket."""

    def __init__(self, account: Account, stack: Stack) -> None:
        self._account = account
        self._stack = stack
        self._prefix = stack.state_prefix
        self._objects = StateBucket(account, stack)
        self._cluster = ClusterConnection(account, stack, self._objects)
        self._writer = StateWriter(account, stack, self._objects, self._cluster)
        self.trust = CaTrust(stack, self._objects, self._cluster)

    def plan_repairs(self) -> Iterator[Repair]:
        """Yield a repair for each part of the stored state that is missing or invalid."""
        self._objects.record_planned_etags()
        if deleted := [
            history
            for history in self._objects.object_histories.values()
            if history.can_be_undeleted and self._objects.should_undelete(history)
        ]:
            yield Repair(
                f"undelete {_summarize_deleted_objects(deleted, self._stack.cluster_name)}",
                lambda: self._objects.undelete_objects(deleted),
                is_planned_once=True,  # After the next scheduled snapshot, no plan has the deleted snapshots.
            )

        if untrusted := self.trust.find_untrusted_ca_version_ids():
            key = self._objects.build_s3_key(CA_OBJECT_NAME)
            # A delete marker may lie below them.
            version_ids = [*untrusted, *self._objects.object_histories[key].delete_markers]
            action = f"delete {len(untrusted)} newer version of {key}, which no member trusts"
            yield Repair(
                action,
                lambda: self._objects.delete_versions(
                    [(key, version) for version in version_ids], "delete a version of"
                ),
                [Consequence(f"delete this version of {key}:", version) for version in version_ids],
                reason=f"no member trusts the newest version of {key}",
            )

        if self.trust.permanent_ca_loss_message:
            yield Repair(
                "take a snapshot, for a new stack",
                self._cluster.take_snapshot,
                reason="the certificate authority is lost for good",
            )

        # The members can be queried only with the functions' certificate.
        if not self.trust.permanent_ca_loss_message or self._objects.has_any_version(
            self._objects.build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME)
        ):
            yield from self._plan_state_file_rebuilds()

        if (
            self.trust.has_own_ca
            and not self.trust.permanent_ca_loss_message
            and not self.trust.is_function_certificate_trusted()
        ):
            renew = partial(send_request, self._account, self._stack, RenewStackCertificates())
            yield Repair("renew the certificates of the functions and of the clients", renew)

    def _plan_state_file_rebuilds(self) -> Iterator[Repair]:
        """Yield repairs that rewrite settings.json, state.json and the member records where missing or invalid."""
        settings = f"{self._prefix}/settings.json"
        state = f"{self._prefix}/state.json"
        if not self._objects.has_any_version(settings):
            yield Repair(
                f"write {settings} again, from the parameters of the stack",
                self._writer.rebuild_and_write_settings,
            )

        for desired in self._cluster.desired_members:
            if not self._objects.has_any_version(get_member_record_key(desired.identity)):
                action = f"write {get_member_record_key(desired.identity)} again, from the instance {desired.instance}"
                yield Repair(action, partial(self._writer.rebuild_and_write_member_record, desired))

        if not self._writer.valid_state_version_id:
            yield Repair(
                f"write {state} again, from the members and their instances",
                self._writer.rebuild_and_write_state,
            )
        elif self._writer.valid_state_version_id != self._objects.get_newest_version_id(state):
            action = f"write an older version of {state} again, because the newest one has no members"
            yield Repair(action, self._writer.restore_valid_state_version)


def _summarize_deleted_objects(deleted: Iterable[ObjectHistory], cluster: str) -> str:
    """Return a list of the deleted objects for the user. Snapshots are counted, and other objects are named."""
    snapshots = [history for history in deleted if history.key.startswith(f"{cluster}/snapshots/")]
    names = [history.key for history in deleted if history not in snapshots]
    return ", ".join([*names, *([f"{len(snapshots)} snapshots"] if snapshots else [])])
