"""The function ``ClusterHealth``: every minute, and whenever somebody invokes it.

It collects the stored state and the answer of each member to a read and a write, and ``report`` judges them. With
``HEAL_AFTER_MINUTES`` it then repairs a dead member, and with ``REFRESH_DAYS`` it replaces members with old images.

The answer is the report as data, with its text in ``text``. The same goes to the log as metrics (CloudWatch's embedded
metric format, which needs no call to CloudWatch) and as one line a member.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from itertools import groupby
from typing import Any

from aws_lambda_powertools import Logger
from aws_lambda_powertools.metrics import EphemeralMetrics

from etcd_resize.aws import heartbeat
from etcd_resize.certificates.authority import kept_until
from etcd_resize.errors import EtcdResizeError, LockedOut, Missing, Problem, Refused, Unreached
from etcd_resize.etcd import releases
from etcd_resize.model.issued import Clients
from etcd_resize.model.membership import HEALTH_KEY, Identity, hex_id
from etcd_resize.model.records import Checked
from etcd_resize.services import Gateway, Services, real_services
from etcd_resize.stack import Stack
from etcd_resize.upkeep.healing import heal, refresh
from etcd_resize.upkeep.report import (
    CHECK_HOURS,
    HEALTHY,
    Metric,
    Observations,
    Report,
    alarming,
    as_data,
    as_metrics,
    as_text,
    judge,
    snapshot_limit,
)


def examine(
    stack: Stack,
    snapshot_limit: float | None = None,
    check_limit: float | None = None,
    *,
    read_only: bool = False,
    check_memory_mb: int = 0,
) -> Report | None:
    """The report of a stack's cluster; None before the stack is complete.

    ``snapshot_limit``: seconds that the newest snapshot may be old, None for any; ``check_limit``: the same of the last
    check of a snapshot. ``read_only``: members are only read, and no write shows whether they accept one.
    ``check_memory_mb`` is the current memory size of the function that checks snapshots.

    Raises Refused when the bucket cannot be read, and Unreached if the function inside the VPC does not answer. A
    cluster that does not answer is a report.
    """
    services, cluster, state = stack.services, stack.cluster, stack.read()
    if not state.accepted:
        return None
    snapshot = services.snapshots.newest(cluster)
    observed = Observations(
        cluster,
        services.clock.time(),
        state,
        size=_size(stack),
        snapshot_at=snapshot[0] if snapshot else None,
        snapshot=snapshot[1] if snapshot else "",
        snapshot_limit=snapshot_limit,
        checked=None if check_limit is None else _checked(stack),
        check_limit=check_limit,
        check_memory_mb=check_memory_mb,
        shown_until=kept_until(services.key_store, cluster),
        quota=stack.settings.quota,
    )
    if trust := stack.settings.trust:
        observed = replace(observed, clients=_clients(stack), authorities=trust.authorities)
    if bucket := stack.settings.copy_bucket:
        observed = replace(observed, copied=services.state_store.copied(stack.prefix, bucket))
    observed = _examine(stack.gateway(state), observed, "" if read_only else HEALTH_KEY)
    if (problem := observed.problem) and problem.kind in {"login", "password"}:
        observed = replace(observed, problem=replace(problem, command=_login(problem, stack)))
    if (view := observed.view) and stack.settings.version.name != releases.DISTRIBUTION:
        archives = {**releases.ARCHIVES, **services.published(view.version)}
        observed = replace(observed, newer_etcd=releases.newest_patch(view.version, archives))
    return judge(_with_images(stack, replace(observed, gone=_members_without_data(services, observed))))


def _login(problem: Problem, stack: Stack) -> str:
    """The command that lets etcd accept the functions. Without TLS, a person must choose their user."""
    etcdctl, user = "etcdctl --user root user", stack.settings.user
    if problem.kind == "password":
        return f"etcdctl --user admin user passwd {user}"
    if user:
        return f"{etcdctl} grant-role {user} root"
    create = f"{etcdctl} add etcd-resize --no-password; {etcdctl} grant-role etcd-resize root"
    return create if stack.settings.trust else ""


def _size(stack: Stack) -> int:
    """ClusterSize, which the cluster does not have after a rollback that has skipped the resource ``Cluster``.

    0 during an update, and if CloudFormation does not say it.
    """
    try:
        deployed = stack.services.stacks.deployed(stack.name)
    except Refused:
        return 0
    return int(deployed.parameters.get("ClusterSize", 0)) if deployed.status.endswith("_COMPLETE") else 0


def _checked(stack: Stack) -> Checked | None:
    """The last check of a snapshot. If somebody has deleted its result, it may have failed, and is too old to count."""
    try:
        return stack.services.state_store.checked(stack.prefix)
    except Missing:
        return Checked(0.0, "")


def _clients(stack: Stack) -> Clients | Problem:
    try:
        return stack.services.state_store.clients(stack.prefix)
    except Missing as reason:
        return reason.problem


def _with_images(stack: Stack, observed: Observations) -> Observations:
    """``observed`` with what AWS says of the members' images.

    If AWS does not answer, the report is made without that.
    """
    images = stack.services.images
    try:
        created = {
            member.image: images.created(member.image) for member in observed.state.members if member.image
        }
        observed = replace(observed, images=created)
        newest = images.newest(stack.name)
        return replace(observed, newest_image=newest, images={**created, newest: images.created(newest)})
    except Refused as reason:
        return replace(observed, images_unknown=reason.problem)


def _members_without_data(services: Services, observed: Observations) -> frozenset[Identity]:
    """The members of this stack that do not answer, and whose instances say that their data are gone."""
    silent = [
        managed.identity
        for managed in observed.state.members
        if not (
            observed.view
            and (member := observed.view.at(managed.identity.peer_url))
            and member.health.reachable
        )
    ]
    return frozenset(identity for identity, status in services.members.ask(silent).items() if status.gone)


def _examine(gateway: Gateway, observed: Observations, key: str) -> Observations:
    """``observed`` with what the members say, or with the reason why there is nothing.

    Raises Unreached if the function inside the VPC could not be asked. Then there is no report.
    """
    try:
        examined = gateway.examine(observed.state.cluster_id, key, f"{observed.now:.0f}")
    except Unreached:
        raise
    except EtcdResizeError as error:
        return replace(observed, problem=error.problem, locked_out=isinstance(error, LockedOut))
    view = examined.view
    if observed.state.cluster_id != view.cluster_id:
        own_id, other_id = hex_id(observed.state.cluster_id), hex_id(view.cluster_id)
        difference = f"the cluster {other_id} answers, but {observed.cluster} is {own_id} by the stored state"
        return replace(observed, problem=Problem("foreign", difference))
    tried = {attempt.member: attempt for attempt in examined.tried}
    forbidden = Problem("login", examined.forbidden) if examined.forbidden else None
    return replace(observed, view=view, tried=tried, problem=forbidden)


LOOK = "look"


def handler(event: object, context: Any) -> dict[str, Any]:
    """Lambda's entry point. Raises Refused when the bucket cannot be read."""
    read_only = isinstance(event, Mapping) and event.get("action") == LOOK
    stack = Stack(real_services(), os.environ["STATE_PREFIX"])
    limit = snapshot_limit(os.environ["SNAPSHOT_RATE"], int(os.environ["SNAPSHOT_MAX_AGE_HOURS"]))
    check_limit = CHECK_HOURS * 3600.0 if os.environ["SNAPSHOT_CHECK"] == "on" else None
    writes = isinstance(event, Mapping) and bool(event.get("test_write"))
    check_memory_mb = int(os.environ.get("SNAPSHOT_CHECK_MEMORY", "0"))
    report = examine(
        stack, limit, check_limit, read_only=read_only and not writes, check_memory_mb=check_memory_mb
    )
    if report is None:
        if not read_only and _is_being_created(stack):
            heartbeat.send(stack.name, stack.services.clock.time())
        return {"text": ["the cluster is not complete yet"]}
    if minutes := int(os.environ["HEAL_AFTER_MINUTES"]):
        report = replace(report, healing=heal(stack, report, minutes * 60.0, read_only=read_only))
    if days := int(os.environ["REFRESH_DAYS"]):
        hour = os.environ["REFRESH_HOUR"]
        report = replace(report, refreshing=refresh(stack, report, days, hour, read_only=read_only))
    if not read_only:
        _log(report, stack.name, context.aws_request_id)
        metrics = as_metrics(report)
        sent = metrics if os.environ["METRICS"] == "all" else alarming(metrics)
        for member, its in groupby(sent, key=lambda metric: metric.member):
            _emit(stack.name, member, list(its))
    return {"text": as_text(report), **as_data(report)}


def _is_being_created(stack: Stack) -> bool:
    """A stack that is complete, and has no cluster by its stored state, must fire an alarm."""
    try:
        return stack.services.stacks.deployed(stack.name).status in {
            "CREATE_IN_PROGRESS",
            "ROLLBACK_IN_PROGRESS",
        }
    except Refused:  # a new permission takes a while, and an error would fire HealthErrorsAlarm
        return False


def _log(report: Report, stack: str, request: str) -> None:
    """One line a member, and one for the cluster, each with the stack and the request."""
    logger = Logger(service="etcd-resize", level="INFO")
    # not in the constructor, which gives a warm function the logger of an earlier event
    logger.append_keys(stack=stack, cluster=report.observed.cluster, request=request)
    data = as_data(report)
    del data["managed"], data["elected"], data["newer_version"], data["findings"]
    for member in data.pop("members"):
        tell = logger.info if member["healthy"] else logger.warning
        tell("member", extra={"member": member["name"] or member["id"], "seen": member})
    tell = logger.info if report.state == HEALTHY else logger.warning
    tell(f"cluster is {report.state}", extra={"seen": data})


def _emit(stack: str, member: str, metrics: list[Metric]) -> None:
    emitter = EphemeralMetrics(namespace=heartbeat.NAMESPACE)
    emitter.add_dimension(name="Stack", value=stack)
    if member:
        emitter.add_dimension(name="Member", value=member)
    for metric in metrics:
        emitter.add_metric(name=metric.name, unit=metric.unit, value=metric.value)
    emitter.flush_metrics()
