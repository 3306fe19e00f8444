"""Test that ``ClientCertAuth=off`` is refused, in any order, together with logins that depend on a certificate."""

from __future__ import annotations

import pytest

from etcd_resize.errors import Refused
from etcd_resize.maintenance.authentication import enable_authentication
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.model.certificates.client_registry import ClientRegistry, IssuedCertificate
from etcd_resize.model.specs import RestoreSnapshot
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.services.restore_source import CHECKSUM, SNAPSHOT_URI, BucketWithSnapshot
from tests.support.fakes.stacks.certificates import invoke_action
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.fakes.stacks.unapplied_values import leave_values_unapplied


def test_kubernetes_client_blocks_turning_it_off() -> None:
    world = FakeStack(settings={"Tls": "on"})
    world.create_cluster(1)
    issued = IssuedCertificate("kube", "1", 2e9, (1,), kubernetes=True)
    world.bucket.write_client_certificate_registry(STATE_PREFIX, ClientRegistry((issued,)))
    with pytest.raises(Refused, match="log in by certificate: kube"):
        world.send_settings_event(ClientCertAuth="off")


@pytest.mark.parametrize("parameter", ["off", "on"])
def test_member_without_it_blocks_logins_by_certificate_until_it_is_replaced(parameter: str) -> None:
    world = FakeStack(settings={"Tls": "on", "ClientCertAuth": "off"})
    world.create_cluster(1)
    with leave_values_unapplied():
        world.send_settings_event(ClientCertAuth=parameter)
    assert "ClientCertAuth=on" in invoke_action(world, "add", "kube", kubernetes=True)["Refused"]
    stack = world.stack()
    with pytest.raises(Refused, match="with ClientCertAuth=off, the functions need a user"):
        enable_authentication(MaintenanceContext(stack, stack.connect(stack.state), 0.0))


def test_snapshot_with_authentication_needs_a_password() -> None:
    bucket = BucketWithSnapshot()
    bucket.restorations[SNAPSHOT_URI] = RestoreSnapshot(SNAPSHOT_URI, CHECKSUM, admins=("etcd-resize",))
    with pytest.raises(Refused, match="set EtcdUser"):
        FakeStack(settings={"Tls": "on", "ClientCertAuth": "off", "RestoreFrom": SNAPSHOT_URI}, bucket=bucket)
