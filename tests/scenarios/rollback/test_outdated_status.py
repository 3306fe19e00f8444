"""Test that an outdated status makes neither an update pass for a rollback, nor the reverse."""

from unittest.mock import Mock

from tests.support.fakes.updates.deployment import At
from tests.support.fakes.updates.incidents import Cancel, OutdatedStatus
from tests.support.fakes.updates.resize_state_machine import ResizeStateMachine


def create_machine() -> ResizeStateMachine:
    machine = ResizeStateMachine()
    machine.create_stack({"EtcdVersion": "3.6.17"})
    return machine


def test_update_after_a_rolled_back_replacement_replaces_no_member() -> None:
    machine = create_machine()
    entries = machine.deployer.revision.entries
    machine.update_stack(
        {"AutomaticReplacement": "1-2"}, [At("Watch", Cancel()), At("rollback", OutdatedStatus())]
    )
    assert not machine.update_stack({"StabilizationSeconds": "1"})
    assert machine.deployer.revision.entries == entries


def test_update_right_after_a_rollback_cannot_turn_tls_off() -> None:
    machine = create_machine()
    pause = Mock(strike=lambda deployer: deployer.world.clock.sleep(40))
    machine.update_stack({"ClusterSize": "5"}, [At("start", Cancel()), At("rollback", pause)])
    assert "Tls" in machine.update_stack({"Tls": "off"}, [At("start", OutdatedStatus())])
