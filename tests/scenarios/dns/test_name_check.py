"""Test that the health report sees what a new client sees, and that this check does no harm."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

import pytest

from etcd_resize.engine.services import run_in_thread
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.handlers import etcd_proxy
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.instance import reachability
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.certificates.certificate_fields import parse_certificate_expiry
from etcd_resize.model.dns import DnsRecord
from etcd_resize.model.health.dns_check import NameLookup
from etcd_resize.planning.health.dns_check import SETTLING_SECONDS
from etcd_resize_cli.diagnosis.checks.stack import find_orphaned_instances
from etcd_resize_cli.diagnosis.output.json_status import build_status_document
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.verdict import judge_cluster
from etcd_resize_cli.repair.cluster_repair import plan_cluster_repairs
from etcd_resize_cli.repair.workflow import RepairOutcome
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.services.route53 import OWN_ZONE_ID
from tests.support.fakes.stacks.failure_scenarios import MonitoredNamedStack, disassociate_zone
from tests.support.fakes.stacks.named_stack import DOMAIN

FINE, WARNING, LOCKED_OUT = "is fine", "works, but needs attention", "works, but new clients cannot connect"
MEMBER_NAMES = [f"etcd-{number}.{DOMAIN}" for number in (1, 2, 3)]
OTHER_ADDRESS = "10.9.9.9"
REPAIR = "etcd-resize repair"


@pytest.fixture
def world() -> MonitoredNamedStack:
    return MonitoredNamedStack()


@dataclass(frozen=True)
class Status:
    """What ``status`` and the alarm make of one health check."""

    situation: Situation
    document: dict[str, Any]
    alarm_metric: float | None

    @property
    def text(self) -> str:
        return "\n".join(f"{finding['text']}: {finding['remedy']}" for finding in self.document["diagnosis"])

    def assert_verdict(self, verdict: str) -> None:
        """Assert the headline, and that the exit status, the JSON and the alarm follow only a lockout."""
        is_locked_out = verdict == LOCKED_OUT
        assert self.document["headline"].startswith(f"etcd {verdict}: "), self.text
        assert self.situation.is_healthy != is_locked_out
        assert self.document["state"] == ("degraded" if is_locked_out else "healthy")
        assert bool(self.alarm_metric) == is_locked_out


def run_status(world: MonitoredNamedStack, stack: ManagedStack | None = None) -> Status:
    """Run a health check on demand, as ``status`` does."""
    check = check_cluster_health(stack or world.stack(), read_only=True, on_demand=True)
    assert check
    situation = parse_situation(serialize_report(check), status=world.stacks.stack.status)
    sent = select_metrics_needed_by_alarms(build_metrics(check))
    metric = next((metric.value for metric in sent if metric.name == "DnsFailed"), None)
    return Status(situation, build_status_document("etcd", judge_cluster(situation)), metric)


def list_address_records(world: MonitoredNamedStack, *names: str) -> list[DnsRecord]:
    return [record for (name, kind, _), record in world.zone.records.items() if name in names and kind == "A"]


def build_record(name: str, value: str, kind: str = "A") -> DnsRecord:
    return {"Name": name, "Type": kind, "TTL": 10, "ResourceRecords": [{"Value": value}]}


def delete_records(world: MonitoredNamedStack, *names: str) -> None:
    world.zone.change_records(deletions=list_address_records(world, *names))


def edit_records(world: MonitoredNamedStack, value: str, *names: str) -> None:
    records = list_address_records(world, *names)
    world.zone.change_records([{**record, "ResourceRecords": [{"Value": value}]} for record in records])


def answer_from_another_zone(world: MonitoredNamedStack) -> None:
    other = world.route53.create_zone("Z2", DOMAIN)
    other.pending_seconds = 0
    other.change_records([build_record(name, OTHER_ADDRESS) for name in (DOMAIN, *MEMBER_NAMES)])


def replace_record_with_cname(world: MonitoredNamedStack) -> None:
    delete_records(world, MEMBER_NAMES[0])
    world.zone.change_records([build_record(MEMBER_NAMES[0], "nowhere.internal", "CNAME")])
    world.clock.now += world.zone.pending_seconds


def turn_off_dns_support(world: MonitoredNamedStack) -> None:
    def time_out(_: str) -> list[str]:
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    vars(world)["resolve_name"] = time_out


def combine_three_causes(world: MonitoredNamedStack) -> None:
    world.route53.create_zone("Z2", MEMBER_NAMES[0])
    delete_records(world, MEMBER_NAMES[1])
    world.misname_certificates(3)


CAUSES: dict[str, tuple[Callable[[MonitoredNamedStack], object], str, str, str]] = {
    "disassociated zone": (disassociate_zone, LOCKED_OUT, f"the VPC does not resolve {MEMBER_NAMES[0]}", ""),
    "hiding zone": (lambda world: world.route53.create_zone("Z2", DOMAIN), LOCKED_OUT, "more specific zone", ""),
    "no DNS support": (turn_off_dns_support, LOCKED_OUT, "(Temporary failure in name resolution)", ""),
    "deleted zone": (lambda world: world.route53.zones.pop(OWN_ZONE_ID), LOCKED_OUT, "Z1 no longer exists", ""),
    "zone of another cluster": (answer_from_another_zone, LOCKED_OUT, "in the VPC, but not in the hosted zone", ""),
    "deleted records": (lambda world: delete_records(world, *MEMBER_NAMES), LOCKED_OUT, "has no address for", REPAIR),
    "records of another cluster": (
        lambda world: edit_records(world, OTHER_ADDRESS, *MEMBER_NAMES),
        LOCKED_OUT, f"leads to {OTHER_ADDRESS} (no member of this cluster)", REPAIR,
    ),
    "wrong certificates": (
        lambda world: world.misname_certificates(1, 2, 3),
        LOCKED_OUT, f"the certificate of etcd-2 is not valid for {MEMBER_NAMES[1]}, {DOMAIN}", REPAIR,
    ),
    "another cause for each name": (combine_three_causes, LOCKED_OUT, f"not resolve {MEMBER_NAMES[0]} (", REPAIR),
    "one hidden name": (lambda world: world.route53.create_zone("Z2", MEMBER_NAMES[1]), WARNING, MEMBER_NAMES[1], ""),
    "one deleted record": (lambda world: delete_records(world, DOMAIN), WARNING, f"no address for {DOMAIN}", REPAIR),
    "record of another member": (
        lambda world: edit_records(world, "10.0.0.3", MEMBER_NAMES[0]), WARNING, "leads to 10.0.0.3 (etcd-2)", REPAIR,
    ),
    "additional record": (
        lambda world: world.zone.change_records([build_record(DOMAIN, OTHER_ADDRESS)]) and world.clock.sleep(20),
        WARNING, "that the stack has not created", "",
    ),
    "dangling CNAME": (replace_record_with_cname, WARNING, "has not created: delete that record", ""),
    "one wrong certificate": (lambda world: world.misname_certificates(2), WARNING, "certificate of etcd-2", REPAIR),
}  # fmt: skip
"""For each cause: the function that brings it about, the verdict, a part of the evidence, and the next command."""


# --- What a new client sees ---


def test_names_of_a_new_cluster_serve_and_the_check_stores_nothing_new(world: MonitoredNamedStack) -> None:
    history = world.bucket.health_histories[STATE_PREFIX]
    status = run_status(world)
    status.assert_verdict(FINE)
    assert (status.document["serves_new_clients"], status.alarm_metric, status.text) == (True, 0, "")
    assert world.bucket.health_histories[STATE_PREFIX] is history


@pytest.mark.parametrize("cause", CAUSES)
def test_cause_is_reported_with_its_evidence_right_after_the_creation(
    world: MonitoredNamedStack, cause: str
) -> None:
    bring_about, verdict, evidence, command = CAUSES[cause]
    bring_about(world)
    status = run_status(world)
    status.assert_verdict(verdict)
    assert evidence in status.text
    assert status.document["next"] == command
    assert all(finding["remedy"] for finding in status.document["diagnosis"])
    assert all(member["healthy"] for member in status.document["members"])


def test_names_are_checked_while_a_failed_rollback_has_no_outputs(world: MonitoredNamedStack) -> None:
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_FAILED", outputs={})
    assert run_status(world).document["serves_new_clients"] is True
    disassociate_zone(world)
    run_status(world).assert_verdict(LOCKED_OUT)
    world.change_state(dns_names_unresolvable=True)  # The omitted output has addresses.
    run_status(world).assert_verdict(LOCKED_OUT)


def test_expired_certificate_serves_no_new_client(world: MonitoredNamedStack) -> None:
    expiry = parse_certificate_expiry(next(iter(world.machines.values())).certificate)
    assert expiry
    world.clock.now = expiry - 3600
    assert run_status(world).document["serves_new_clients"] is True
    world.clock.now = expiry + 3600
    status = run_status(world)
    assert (status.document["serves_new_clients"], status.alarm_metric) == (False, 1)
    assert "certificate" in status.text


@pytest.mark.parametrize("tls", ["on", "off"])
def test_single_member_is_judged_by_the_name_of_the_cluster(tls: str) -> None:
    world = MonitoredNamedStack(1, Tls=tls)
    assert run_status(world).document["serves_new_clients"] is True
    delete_records(world, MEMBER_NAMES[0])
    run_status(world).assert_verdict(FINE)
    edit_records(world, OTHER_ADDRESS, DOMAIN)
    run_status(world).assert_verdict(LOCKED_OUT)


def test_unused_zone_is_noticed_while_the_names_of_new_members_are_still_pending() -> None:
    world = MonitoredNamedStack(1)
    world.resize(3)
    disassociate_zone(world)
    run_status(world).assert_verdict(LOCKED_OUT)


def test_names_that_resolve_only_after_the_deployment_are_judged_from_then_on(
    world: MonitoredNamedStack,
) -> None:
    del world.bucket.health_histories[STATE_PREFIX]
    world.build_health_report()
    world.clock.now += SETTLING_SECONDS
    assert world.build_health_report().names.serves_new_clients
    disassociate_zone(world)
    run_status(world).assert_verdict(LOCKED_OUT)


@pytest.mark.parametrize("has_addresses", [False, True])
def test_repair_renews_a_certificate_that_does_not_fit(
    world: MonitoredNamedStack, *, has_addresses: bool
) -> None:
    if has_addresses:
        world.set_client_endpoints("https://10.0.0.2:2379")
    world.misname_certificates(1, 2, 3)
    status = run_status(world)
    status.assert_verdict(LOCKED_OUT)
    assert RepairOutcome(status.situation, has_acted=True).is_complete == has_addresses
    repairs = plan_cluster_repairs(None, None, status.situation)  # type: ignore[arg-type]
    assert [repair.description for repair in repairs] == ["renew the certificates"]
    renew_certificates_of_all_stacks(world.create_services())
    assert run_status(world).text == ""


# --- The check does no harm ---


def test_deleted_record_is_not_looked_up_until_route_53_serves_it_again(world: MonitoredNamedStack) -> None:
    records = list_address_records(world, *MEMBER_NAMES)
    delete_records(world, *MEMBER_NAMES)
    world.clock.now += 600
    run_status(world).assert_verdict(LOCKED_OUT)
    world.zone.pending_seconds = 60
    world.zone.change_records(records)
    verdicts = []
    for _ in range(9):
        status = run_status(world)
        status.assert_verdict(FINE)
        verdicts.append(status.document["serves_new_clients"])
        world.clock.now += 10
    assert (verdicts[0], verdicts[-1], world.zone.missed_names) == (None, True, [])


@pytest.mark.parametrize(
    "updates",
    [
        [(3, {})],
        [(3, {}), (3, {"StabilizationSeconds": "1"})],
        [(3, {}), (1, {}), (3, {})],
        [(1, {"Replace1": "green"})],
        [(3, {"Domain": "other.internal"})],
    ],
    ids=["growth", "growth and another update", "shrink and growth", "replacement", "new domain"],
)
def test_checks_right_after_updates_cause_no_miss_and_no_warning(
    updates: list[tuple[int, dict[str, str]]],
) -> None:
    world = MonitoredNamedStack(1)
    world.zone.pending_seconds = 60
    world.clock.now += 60
    for size, parameters in updates:
        world.resize(size, **parameters)
    for _ in range(9):
        status = run_status(world)
        status.assert_verdict(FINE)
        world.clock.now += 10
    assert (status.document["serves_new_clients"], world.zone.missed_names) == (True, [])


def test_former_address_of_a_dead_member_is_no_finding_while_its_replacement_propagates() -> None:
    world = MonitoredNamedStack()
    world.kill(2)
    world.settings["Replacements"] = "blue blue green blue blue blue blue blue"
    world.resize(3, Replace2="green")
    assert world.resolve_name(MEMBER_NAMES[1]) == ["10.0.0.3"]
    run_status(world).assert_verdict(FINE)


@pytest.mark.parametrize("error", [socket.EAI_AGAIN, socket.EAI_NONAME])
def test_lost_lookups_change_nothing(error: int) -> None:
    world = MonitoredNamedStack(1)
    resolve, losses = (
        world.resolve_name,
        [socket.gaierror(error, "lost")] * (reachability.LOOKUP_ATTEMPTS - 1),
    )

    def lose_first_lookups(name: str) -> list[str]:
        if losses:
            raise losses.pop()
        return resolve(name)

    vars(world)["resolve_name"] = lose_first_lookups
    run_status(world).assert_verdict(FINE)
    assert not losses


def set_status(world: MonitoredNamedStack, status: str) -> None:
    world.stacks.stack = replace(world.stacks.stack, status=status)


def begin_event_behind_outdated_status(world: MonitoredNamedStack) -> None:
    lock = replace(world.stack().state.lock, started_at=world.clock.now)
    world.change_state(settled=False, lock=lock)


def forget_that_names_have_resolved(world: MonitoredNamedStack) -> None:
    history = world.bucket.health_histories[STATE_PREFIX]
    world.bucket.health_histories[STATE_PREFIX] = replace(
        history, names=replace(history.names, resolved_domain="")
    )


def raise_bug(*_: object) -> None:
    raise KeyError


@pytest.mark.parametrize(
    "obscure",
    [
        lambda world, _: set_status(world, "UPDATE_IN_PROGRESS"),
        lambda world, _: set_status(world, "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS"),
        lambda world, _: begin_event_behind_outdated_status(world),
        lambda world, _: world.send_settings_event(Domain="other.internal"),
        lambda world, _: setattr(world.zone, "error_code", "Throttling"),
        lambda _, patch: patch.delitem(etcd_proxy.ROUTES, "resolve_names"),
        lambda world, patch: patch.setattr(world.zone, "list_records", raise_bug),
    ],
    ids=[
        "update", "cleanup", "outdated status", "new settings", "Route 53 fails", "older proxy function", "bug",
    ],
)  # fmt: skip
def test_unknown_result_changes_no_headline_exit_status_or_alarm(
    world: MonitoredNamedStack, monkeypatch: pytest.MonkeyPatch, obscure: Callable[..., object]
) -> None:
    disassociate_zone(world)
    obscure(world, monkeypatch)
    status = run_status(world)
    status.assert_verdict(FINE)
    assert (status.document["serves_new_clients"], status.alarm_metric) == (None, None)


@pytest.mark.parametrize(
    "exempt",
    [
        lambda world: world.set_client_endpoints(f"https://10.9.0.1:2379,https://{MEMBER_NAMES[0]}:2379"),
        forget_that_names_have_resolved,
    ],
    ids=["other stacks", "never resolved"],
)
def test_stack_whose_names_cannot_be_judged_keeps_its_metric(
    world: MonitoredNamedStack, exempt: Callable[[MonitoredNamedStack], object]
) -> None:
    disassociate_zone(world)
    exempt(world)
    status = run_status(world)
    status.assert_verdict(FINE)
    assert (status.document["serves_new_clients"], status.alarm_metric) == (None, 0)


def test_names_that_a_deployment_has_never_resolved_stay_unknown() -> None:
    """A company's own DNS servers know no private zone. The output has names if the deployment could not ask."""
    world = MonitoredNamedStack()
    world.resolves_domain, world.zone.pending_seconds = False, 400
    world.resize(3, Domain="other.internal")
    assert "etcd-1.other.internal" in world.response["Endpoints"]
    for _ in range(3):
        world.clock.now += 400
        run_status(world).assert_verdict(FINE)


@pytest.mark.parametrize(("before", "after"), [(1, 1), (3, 3), (1, 3), (3, 1)])
def test_update_does_not_end_the_alarm_while_the_names_fail(before: int, after: int) -> None:
    world = MonitoredNamedStack(before)
    world.route53.create_zone("Z2", DOMAIN)
    for timeout in ("700", "800"):
        world.resize(after, TimeoutSeconds=timeout)
        assert DOMAIN not in world.response["Endpoints"]
        run_status(world).assert_verdict(LOCKED_OUT)
    del world.route53.zones["Z2"]
    world.clock.now += 3600
    status = run_status(world)
    status.assert_verdict(FINE)
    assert status.alarm_metric == 0


def test_user_who_has_moved_to_addresses_can_end_the_alarm(world: MonitoredNamedStack) -> None:
    disassociate_zone(world)
    world.resize(3, TimeoutSeconds="700")
    assert "deploy with Domain=off and an empty HostedZoneId" in run_status(world).text
    world.resize(3, Domain="", HostedZoneId="")  # The template passes an empty Domain for off.
    run_status(world).assert_verdict(FINE)


def test_return_from_another_domain_does_not_end_the_alarm(world: MonitoredNamedStack) -> None:
    world.route53.create_zone("Z2", DOMAIN)
    world.resize(3, Domain="other.internal")
    run_status(world).assert_verdict(FINE)
    world.resize(3, Domain=DOMAIN)
    run_status(world).assert_verdict(LOCKED_OUT)


def test_names_that_were_never_offered_raise_no_alarm() -> None:
    world = MonitoredNamedStack(Domain="")
    world.resolves_domain = False
    world.resize(3, Domain=DOMAIN)
    assert DOMAIN not in world.response["Endpoints"]
    for resolves in (False, True, False):
        world.resolves_domain = resolves
        world.clock.now += 3600
        status = run_status(world)
        status.assert_verdict(FINE)
        assert (status.document["serves_new_clients"], status.alarm_metric) == (None, 0)


def test_certificate_of_a_silent_member_is_unknown(world: MonitoredNamedStack) -> None:
    world.misname_certificates(1, 2, 3)
    world.agent_answers["etcd-3"] = {"certificate": ""}
    status = run_status(world)
    status.assert_verdict(WARNING)
    assert (status.document["serves_new_clients"], status.document["misnamed_members"]) == (
        None,
        ["etcd-1", "etcd-2"],
    )


def test_record_of_another_stack_is_no_finding_while_no_member_answers(world: MonitoredNamedStack) -> None:
    world.zone.change_records([{**build_record(DOMAIN, OTHER_ADDRESS), "SetIdentifier": "extra-blue"}])
    world.clock.now += SETTLING_SECONDS
    for number in (1, 2, 3):
        world.kill(number)
    assert OTHER_ADDRESS not in run_status(world).text


def test_lockout_starts_no_healing_and_blocks_no_repair_or_update(world: MonitoredNamedStack) -> None:
    disassociate_zone(world)
    for _ in range(3):
        world.clock.now += 600
        check = world.build_health_report()
        assert (check.names.serves_new_clients, check.state) == (False, "healthy")
        assert heal_dead_member(world.stack(), check, 600).step is None
    orphan = MemberInstance("etcd-4", OTHER_ADDRESS, "i-9", "running")
    situation = replace(run_status(world).situation, instances=[orphan])
    assert find_orphaned_instances(situation) == [orphan]
    assert RepairOutcome(situation, has_acted=True).is_complete
    world.resize(1)


def test_no_optional_replacement_is_advised_while_clients_could_not_reconnect(
    world: MonitoredNamedStack,
) -> None:
    world.change_member("etcd-2", settings=())
    assert run_status(world).document["next"] == "etcd-resize replace --all"
    disassociate_zone(world)
    assert run_status(world).document["next"] == ""


@pytest.fixture
def release() -> Iterator[threading.Event]:
    """Yield an event that ends the hanging calls of a test."""
    yield (event := threading.Event())
    event.set()


def test_report_does_not_wait_for_a_hanging_route_53(
    world: MonitoredNamedStack, monkeypatch: pytest.MonkeyPatch, release: threading.Event
) -> None:
    monkeypatch.setattr("etcd_resize.handlers.health.GRACE_SECONDS", 0.5)
    monkeypatch.setattr(world.zone, "list_records", lambda _: release.wait() and [])
    services = replace(world.create_services(), run_in_background=run_in_thread)
    status = run_status(world, ManagedStack(services, STATE_PREFIX))
    status.assert_verdict(FINE)
    assert "whether new clients can connect by name is unknown (Route 53 or the proxy" in status.text


def test_resolver_that_hangs_is_abandoned_and_a_late_answer_counts(
    monkeypatch: pytest.MonkeyPatch, release: threading.Event
) -> None:
    first_answer, attempts = threading.Event(), list[str]()

    def resolve(name: str) -> list[str]:
        attempts.append(name)
        (first_answer if name == "slow" and attempts.count(name) == 1 else release).wait()
        return [OTHER_ADDRESS]

    monkeypatch.setattr(reachability, "LOOKUP_TIMEOUT_SECONDS", 0.1)
    lookups = reachability.look_up_names(
        ["slow", "dead"], resolve, lambda seconds: seconds and first_answer.set()
    )
    assert lookups == {
        "slow": NameLookup((OTHER_ADDRESS,)),
        "dead": NameLookup(error="the resolver does not answer"),
    }
