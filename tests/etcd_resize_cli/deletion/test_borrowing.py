"""Test the deletion of a stack that lends its functions, and of one that borrows them and retains its cluster."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Any

import pytest

from etcd_resize.model.aws.instances import PROVIDER_TAG
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.records import ManagedMember, State
from etcd_resize_cli.deletion.declaration import UNKNOWN_ENDPOINTS, parse_declaration
from tests.support.account.deletable_cluster import NAMES, DeletableCluster
from tests.support.account.services import Document
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.terminal import CommandFailedError
from tests.support.fakes.builders.events import STACK_ID

FORCE = "--without-snapshot"
LENDER_URL = "http://10.9.0.1:2379"
BORROWER_ID = STACK_ID.replace("/etcd/", "/orders/")


def build_own_template(endpoints: object, member_policy: str = "Delete") -> dict[str, Any]:
    return {
        "Resources": {
            "Settings": {
                "Type": "Custom::EtcdSettings",
                "Properties": {"ExistingEndpoints": endpoints, "Tls": "off"},
            },
            "Member": {"Type": "AWS::CloudFormation::Stack", "DeletionPolicy": member_policy},
            "Cluster": {"Type": "Custom::EtcdCluster", "DeletionPolicy": "Retain"},
        }
    }


def build_voter(member_id: str, name: str, url: str) -> Document:
    return {"id": member_id, "name": name, "endpoint": url, "healthy": True, "reachable": True}


@dataclass
class Lender(DeletableCluster):
    """A stack whose bucket also has the state of the stack ``orders``, whose instance is ``i-2``."""

    def _publish_bucket(self) -> None:
        super()._publish_bucket()
        member = ManagedMember(DesiredMember(Identity("orders", "orders-1", "10.0.0.2"), "i-2"))
        state = State(BORROWER_ID, members=(member,))
        self.account.s3.store.objects["orders/stacks/orders/state.json"] = json.dumps(to_dict(state)).encode()

    def launch_borrower(self, state: str = "running") -> None:
        self.instances["i-2"] = InstanceRecord("10.0.0.2", "orders-1", state=state, stack_id=BORROWER_ID)


@dataclass
class Borrower(DeletableCluster):
    """A stack of the user's own template, whose only member has joined the single member of the stack ``lender``."""

    voters: list[Document] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.parameters = {"Endpoints": LENDER_URL}
        self.state = None
        self.report = None
        self.voters = [
            build_voter("a1", "lender-1", LENDER_URL),
            build_voter("b2", NAMES.name, f"http://{NAMES.address}:2379"),
        ]

    def _publish_stack(self) -> None:
        super()._publish_stack()
        self.stack.template = build_own_template({"Ref": "Endpoints"})
        self.account.cloudformation.add_stack("lender")

    def _refresh_service(self, service: str) -> None:
        super()._refresh_service(service)
        self.instances["i-1"].tags[PROVIDER_TAG] = "arn:aws:lambda:us-east-1:0:function:lender-etcd-resize"
        report = {"state": "healthy", "has_quorum": True, "members": self.voters}
        self.account.lambda_.functions["lender-etcd-health"] = lambda _: report


def read_refusal(cluster: DeletableCluster, *options: str) -> str:
    with pytest.raises(CommandFailedError, match=r"(?m)^nothing was deleted") as refusal:
        cluster.run_delete(*options)
    assert (cluster.deletion_modes, cluster.instances["i-1"].is_protected) == ([], True)
    return str(refusal.value)


@pytest.mark.parametrize("state", ["running", "stopped", "terminated"])
def test_prompt_names_the_borrowers_that_still_have_instances(state: str) -> None:
    cluster = Lender()
    cluster.launch_borrower(state)
    assert ("borrow the functions of etcd: orders." in cluster.read_prompt()) == (state != "terminated")


def test_borrower_that_appears_during_the_prompt_stops_the_deletion() -> None:
    cluster = Lender()
    with pytest.raises(
        CommandFailedError, match="would now delete the functions that are borrowed by orders"
    ):
        cluster.run_delete(confirm=cluster.launch_borrower)
    assert cluster.deletion_modes == []


def test_stack_that_retains_its_cluster_is_not_deleted() -> None:
    assert "Remove that policy" in read_refusal(Borrower())


@pytest.mark.parametrize("status", ["UPDATE_COMPLETE", "DELETE_FAILED"])
def test_retained_member_must_leave_before_it_is_given_up(status: str) -> None:
    """Regression test: the advice was to take only the last step, which cost the lender's member its quorum."""
    cluster = Borrower(status)
    advice = read_refusal(cluster)
    assert re.search(r"(?s)Do not skip this step.*etcdctl member remove .*--without-snapshot$", advice)
    assert f"ETCDCTL_ENDPOINTS={LENDER_URL}\n" in advice

    refusal = read_refusal(cluster, FORCE)
    assert "lender-1 would lose the quorum" in refusal
    removed = re.findall(r"^ +etcdctl member remove (\w+)$", refusal, re.MULTILINE)
    cluster.voters = [voter for voter in cluster.voters if voter["id"] not in removed]

    cluster.run_delete(FORCE)
    assert (cluster.status, [voter["name"] for voter in cluster.voters]) == ("DELETE_COMPLETE", ["lender-1"])


@pytest.mark.parametrize(
    ("endpoints", "resolved"),
    [
        ("", ""),
        (LENDER_URL, LENDER_URL),
        ({"Ref": "Others"}, "a,b"),
        ({"Fn::ImportValue": "x"}, UNKNOWN_ENDPOINTS),
    ],
)
def test_endpoints_that_cannot_be_resolved_still_count(endpoints: object, resolved: str) -> None:
    declaration = parse_declaration(build_own_template(endpoints), {"Others": "a,b"})
    assert declaration.settings == {"ExistingEndpoints": resolved, "Tls": "off"}


def test_cluster_that_is_retained_with_its_members_is_no_obstacle() -> None:
    assert parse_declaration(build_own_template("", member_policy="Retain"), {}).retained_cluster == ""
