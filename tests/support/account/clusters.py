"""Add clusters of one member to the fake account, whose health function returns a fixed report."""

from __future__ import annotations

from etcd_resize.model.aws.instances import PROVIDER_TAG
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import REGION, Document
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.services.stacks import StackRecord

REPORT = {
    "state": "healthy",
    "has_quorum": True,
    "wanted": 1,
    "snapshot_age": 600,
    "alarms": [],
    "managed": [{"name": "etcd-1", "address": "10.0.0.1", "instance": "i-1"}],
    "members": [
        {"id": "1", "name": "etcd-1", "endpoint": "https://10.0.0.1:2379", "version": "3.6.17"}
        | {
            "healthy": True,
            "leader": True,
            "learner": False,
            "db_size": 0,
            "quota_used": 0,
            "read_seconds": 0,
        }
    ],
}


def add_cluster(account: FakeAccount, name: str = "etcd") -> StackRecord:
    """Add a stack with its instance and its health function, which returns ``REPORT``."""
    stack = account.cloudformation.add_stack(
        name, parameters={"ClusterSize": "1"}, outputs={"Provider": name}
    )
    instance_id = f"i-{len(account.ec2.instances) + 1}"
    member_stack_id = stack.id.replace(f"/{name}/", f"/{name}-Member1-ABCDEF/")
    account.ec2.instances[instance_id] = InstanceRecord(stack_id=member_stack_id, tags={PROVIDER_TAG: name})
    account.lambda_.functions[f"{name}-etcd-health"] = lambda _: (
        REPORT | {"managed": [member | {"instance": instance_id} for member in REPORT["managed"]]}
    )
    return stack


def add_maintenance_function(account: FakeAccount, response: Document) -> list[Document]:
    """Give the cluster ``etcd`` a maintenance function with a fixed response, and return the list of its events."""
    events: list[Document] = []
    account.lambda_.functions["etcd-etcd-upkeep"] = lambda event: events.append(event) or response
    return events


def create_account(*names: str, region: str = REGION) -> FakeAccount:
    """Create an account with clusters of these names."""
    account = FakeAccount(region)
    for name in names:
        add_cluster(account, name)
    return account
