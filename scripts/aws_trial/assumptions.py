"""The assumptions of this project about AWS that a trial can check. Each is a function of what the trial saw."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from typing import TypeAlias

from etcd_resize.services import CHANGE_SECONDS
from etcd_resize_cli.cloud.stacks import CLUSTER
from etcd_resize_cli.deployment.quota import Usage
from scripts.aws_trial.capacity import LEAST_CONCURRENCY, MOST_MEMBERS
from scripts.aws_trial.client import SECRET
from scripts.aws_trial.probes import ACCEPTED

INSTANCE, STACK = "AWS::EC2::Instance", "AWS::CloudFormation::Stack"
INTERFACE = "AWS::EC2::NetworkInterface"
VOLUME_GIB = 20
"""The default of ``VolumeSize`` in template.yaml."""
INTERFACES_SECONDS = 45 * 60
"""How long AWS keeps the network interfaces of deleted functions at most, as its users report."""
CLOCK_SECONDS = 2.0
"""How much the clock of a member may be wrong."""
LONGEST = 400
"""Characters of a cell. AWS repeats the same error for each stack around it."""
PERSON = re.compile(r"(:(?:assumed-role|federated-user|user)/)(?!etcd-)[^\s:]+")
"""Who has run the trial, as AWS's messages name them."""


@dataclass(frozen=True)
class Event:
    """An event of a stack, or of a stack that is nested in it."""

    at: float
    stack: str
    logical: str
    kind: str
    status: str
    physical: str = ""
    reason: str = ""


@dataclass
class Facts:
    """What the trial saw. A value is None or empty if the trial did not get that far."""

    credentials: str = ""
    """Where boto3 has found the credentials, such as ``login``, and how long they lasted."""
    seconds: dict[str, float] = field(default_factory=dict)
    """How many seconds each part of the trial took."""
    events: list[Event] = field(default_factory=list)
    """The events of all stacks, the oldest first."""
    denied: list[str] | None = None
    """What the functions of the cluster have logged about missing permissions."""
    late: str | None = None
    """The status and reason of a resource that CloudFormation created after the credentials had ended."""
    secret: str | None = None
    """The value of an output that comes from an answer with NoEcho."""
    volumes: list[tuple[int, bool]] = field(default_factory=list)
    """The size in GiB of each volume of the members, and whether it is encrypted."""
    protected: list[bool] = field(default_factory=list)
    """For each member, whether its instance has termination protection."""
    public: list[str] = field(default_factory=list)
    """For each member, the public address of its instance, or an empty string."""
    terminated: list[str] = field(default_factory=list)
    """For each instance that has left, its state, and EC2's answer to a change of its protection."""
    limits: tuple[int, int] | None = None
    """The account's quota of vCPUs, and the GiB that the default image needs."""
    usage: Usage | None = None
    """The quota of vCPUs and its use, as the command saw them while three members ran."""
    concurrency: int | None = None
    """The concurrent executions that Lambda allows the account."""
    memory_refusal: str | None = None
    """Lambda's answer to a request for too much memory."""
    empty_secret: tuple[str, str] | None = None
    """The answers to reading and to writing a secret without a value."""
    presigned: tuple[str, str] | None = None
    """S3's status for a presigned upload inside the signer's permissions boundary, and for one outside it."""
    timeout_log: tuple[int, str] | None = None
    """How many log lines of a function that timed out the metric filter matched, and the last line."""
    parameter_refusal: str | None = None
    """CloudFormation's answer to an update after the stack's SSM parameter was deleted."""
    resource_types: list[str] = field(default_factory=list)
    """The resource types in the summary of the cluster's template, which AWS may omit."""
    template_types: list[str] | None = None
    """The resource types in the processed template."""
    kept_fields: list[str] | None = None
    """The fields about the network that EC2 still showed for terminated instances."""
    clock: float | None = None
    """How many seconds the clock of a member was wrong at most."""
    snapshot: str | None = None
    """The URI of the snapshot that the function in the VPC took."""
    copied: str | None = None
    """The region to which S3 copied the snapshot, or why it did not."""
    cold: float | None = None
    """How many seconds the function in the VPC took to answer if Lambda had to start it first."""
    warm: float | None = None
    """The same if the function was already running. Both times include the network between this machine and AWS."""
    silent: list[str] | None = None
    """The state changes of the alarm HealthSilentAlarm."""
    retyped: list[str] | None = None
    """The resources that CloudFormation changed in an update that also gave a resource another type."""
    unnoticed: list[str] | None = None
    """Those of the parts that the trial has deleted which ``etcd-resize status`` did not name."""
    disturbed: list[str] | None = None
    """The resources that CloudFormation updated while a repair took the deleted parts out of the template."""
    unrepaired: list[str] | None = None
    """What was still wrong after ``etcd-resize repair``."""
    written: int = 0
    failed: int = 0
    slowest: float = 0.0
    count: int | None = None
    """How many of the written keys the cluster had at the end."""
    by_name: int | None = None
    """How many keys a client found at the end that only knew the DNS names from the beginning."""
    left: list[str] | None = None
    """The resources that still existed after the trial had deleted everything."""


Seen = tuple[bool, str]
"""Whether the assumption held, and what the trial saw."""


def _permitted(facts: Facts) -> Seen | None:
    denied = {event.reason for event in facts.events if "not authorized" in event.reason}
    return (not denied, "; ".join(sorted(denied)) or "no event says otherwise") if facts.events else None


def _bounded(facts: Facts) -> Seen | None:
    if facts.denied is None:
        return None
    return (not facts.denied, "; ".join(facts.denied) or "no log says otherwise")


def _named(facts: Facts) -> Seen | None:
    """Whether Route 53 accepted the records of several members, each within the time that its function has."""
    names = [event for event in facts.events if event.kind == "Custom::EtcdNames"]
    refused = {event.reason for event in names if event.status.endswith("_FAILED")}
    waits = _waits(facts, {"Custom::EtcdNames"})
    shown = f"{len(waits)} changes, the longest took {max(waits, default=0.0):.0f} s"
    return (not refused, "; ".join(sorted(refused)) or shown) if names else None


def _waits(facts: Facts, kinds: Collection[str], action: str = "") -> list[float]:
    """How many seconds each change of these resources took. ``action``: like ``DELETE``; empty for all."""
    begun, waits = dict[tuple[str, str], float](), list[float]()
    for event in facts.events:
        resource = event.stack, event.logical
        if event.kind not in kinds or not event.status.startswith(action):
            continue
        if event.status.endswith("_IN_PROGRESS"):
            begun.setdefault(resource, event.at)
        elif resource in begun:
            waits.append(event.at - begun.pop(resource))
    return waits


def _expires(facts: Facts) -> Seen | None:
    if facts.late is None:
        return None
    return ("security token included in the request is expired" in facts.late, facts.late)


def _noecho(facts: Facts) -> Seen | None:
    return None if facts.secret is None else (facts.secret == SECRET, f"the output is `{facts.secret}`")


def _apart(status: str, condition: str) -> Callable[[Facts], Seen | None]:
    """Check that no instance got this ``status`` while CloudFormation waited for ``Cluster``."""

    def look(facts: Facts) -> Seen | None:
        cluster, meanwhile = "", []
        for event in facts.events:
            if event.kind == "Custom::EtcdCluster":
                cluster = event.status
            elif (event.kind, event.status) == (INSTANCE, status):
                meanwhile.append(cluster.endswith("_IN_PROGRESS"))
        shown = f"{len(meanwhile)} instances were {condition}, {sum(meanwhile)} of them meanwhile"
        return (not any(meanwhile), shown) if meanwhile else None

    return look


def _at_once(facts: Facts) -> Seen | None:
    """Whether CloudFormation deleted several nested stacks of one stack at the same time."""
    times: dict[tuple[str, str], list[float]] = {}
    for event in facts.events:
        if event.kind == STACK and event.physical != event.stack and event.status.startswith("DELETE"):
            times.setdefault((event.stack, event.logical), []).append(event.at)
    spans = {key: (min(actual), max(actual)) for key, actual in times.items()}
    beside = [(a, b) for a, b in combinations(spans, 2) if a[0] == b[0]]
    pairs = sum(spans[a][0] < spans[b][1] and spans[b][0] < spans[a][1] for a, b in beside)
    return (pairs > 0, f"{pairs} of {len(beside)} pairs overlap") if beside else None


def _deletes_at_once(facts: Facts) -> Seen | None:
    failed = [f"{event.logical}: {event.reason}" for event in facts.events if event.status == "DELETE_FAILED"]
    return (not failed, "; ".join(failed) or "no deletion failed") if facts.events else None


def _instance_first(facts: Facts) -> Seen | None:
    """Whether CloudFormation deleted the old instance of a replaced member before it began to delete its interface."""
    ending, instances, interfaces = set[str](), dict[str, float](), dict[str, float]()
    for event in facts.events:
        if event.kind == STACK and event.physical == event.stack and event.status == "DELETE_IN_PROGRESS":
            ending.add(event.stack)
        elif event.stack not in ending and (event.kind, event.status) == (INSTANCE, "DELETE_COMPLETE"):
            instances.setdefault(event.stack, event.at)
        elif event.stack not in ending and (event.kind, event.status) == (INTERFACE, "DELETE_IN_PROGRESS"):
            interfaces.setdefault(event.stack, event.at)
    waits = [interfaces[stack] - at for stack, at in instances.items() if stack in interfaces]
    shown = ", ".join(f"{wait:.0f} s after it" for wait in waits)
    return (min(waits) >= 0, f"the interface: {shown}") if waits else None


def _silent(facts: Facts) -> Seen | None:
    if facts.silent is None:
        return None
    rang = any("to ALARM" in change for change in facts.silent)
    return (not rang, "; ".join(reversed(facts.silent)) or "it did not change")


def _types(facts: Facts) -> Seen | None:
    if facts.retyped is None:
        return None
    return (not facts.retyped, f"it changed {', '.join(facts.retyped) or 'nothing'}")


def _names(facts: Facts) -> Seen | None:
    nested = {
        event.physical for event in facts.events if event.kind == STACK and event.physical != event.stack
    }
    ends = {identity.split("/")[1].rpartition("-")[2] for identity in nested if "/" in identity}
    held = all(re.fullmatch("[A-Z0-9]{6,13}", end) for end in ends)
    return (held, f"they end in {', '.join(sorted(ends))}") if ends else None


def _volumes(facts: Facts) -> Seen | None:
    shown = ", ".join(
        f"{size} GiB{'' if encrypted else ' not'} encrypted" for size, encrypted in facts.volumes
    )
    return (set(facts.volumes) == {(VOLUME_GIB, True)}, shown) if facts.volumes else None


def _protected(facts: Facts) -> Seen | None:
    return (
        (all(facts.protected), f"{sum(facts.protected)} of {len(facts.protected)}")
        if facts.protected
        else None
    )


def _terminated(facts: Facts) -> Seen | None:
    seen_once = sorted(set(facts.terminated))
    return (seen_once == ["terminated, IncorrectInstanceState"], "; ".join(seen_once)) if seen_once else None


def _limits(facts: Facts) -> Seen | None:
    if facts.limits is None:
        return None
    vcpus, gib = facts.limits
    return (vcpus > 0 and 0 < gib <= VOLUME_GIB, f"{vcpus} vCPUs; the image needs {gib} GiB")


def _check_usage(facts: Facts) -> Seen | None:
    if (usage := facts.usage) is None:
        return None
    is_counted = usage.by_cluster == MOST_MEMBERS * usage.per_instance
    shown = f"the quota is {usage.quota}; the members use {usage.by_cluster}, and others {usage.by_others}"
    return (is_counted and usage.by_cluster + usage.by_others <= usage.quota, shown)


def _check_concurrency(facts: Facts) -> Seen | None:
    limit = facts.concurrency
    return None if limit is None else (limit >= LEAST_CONCURRENCY, f"it allows {limit}")


def _check_message(answer: str | None, expected: str) -> Seen | None:
    return None if answer is None else (expected in answer, answer)


def _check_empty_secret(facts: Facts) -> Seen | None:
    if facts.empty_secret is None:
        return None
    read, written = facts.empty_secret
    held = read.startswith("ResourceNotFoundException") and written == ACCEPTED
    return (held, f"reading: {read}; writing: {written}")


def _check_presigned(facts: Facts) -> Seen | None:
    if facts.presigned is None:
        return None
    inside, outside = facts.presigned
    return ((inside, outside) == ("200", "403"), f"{inside} inside the boundary, {outside} outside it")


def _check_timeout_log(facts: Facts) -> Seen | None:
    if facts.timeout_log is None:
        return None
    matches, last_line = facts.timeout_log
    return (matches > 0, f"{matches} lines match; the last line is: {last_line}")


def _check_resource_types(facts: Facts) -> Seen | None:
    if facts.template_types is None:
        return None
    held = CLUSTER in facts.template_types and CLUSTER in (facts.resource_types or facts.template_types)
    return (held, f"the summary {'has' if facts.resource_types else 'omits'} `ResourceTypes`")


def _answers_fit(facts: Facts) -> Seen | None:
    answers = [event for event in facts.events if event.kind.startswith("Custom::Etcd")]
    long = {event.logical for event in answers if "too long" in event.reason}
    return (not long, ", ".join(sorted(long)) or "none was too long") if answers else None


def _writes(facts: Facts) -> Seen | None:
    if facts.count is None:
        return None
    lost = facts.written - facts.count
    shown = (
        f"{facts.written} written, {facts.failed} failed, {lost} lost; the slowest took {facts.slowest:.1f} s"
    )
    return (not facts.failed and not lost, shown)


def _by_name(facts: Facts) -> Seen | None:
    if facts.by_name is None:
        return None
    return (facts.by_name == facts.count, f"it found {facts.by_name} of {facts.count} keys")


def _interfaces(facts: Facts) -> Seen | None:
    """How long AWS took to delete functions and security groups. Both wait for the network interfaces."""
    waits = _waits(facts, {"AWS::Lambda::Function", "AWS::EC2::SecurityGroup"}, "DELETE")
    return (max(waits) <= INTERFACES_SECONDS, f"the longest took {max(waits):.0f} s") if waits else None


def _public(facts: Facts) -> Seen | None:
    shown = ", ".join(filter(None, facts.public)) or f"none of {len(facts.public)}"
    return (not any(facts.public), shown) if facts.public else None


def _clock(facts: Facts) -> Seen | None:
    return (
        None if facts.clock is None else (facts.clock < CLOCK_SECONDS, f"{facts.clock:.1f} s off at the most")
    )


def _snapshot(facts: Facts) -> Seen | None:
    return None if facts.snapshot is None else (facts.snapshot.startswith("s3://"), facts.snapshot)


def _copied(facts: Facts) -> Seen | None:
    copied = facts.copied
    return None if copied is None else (re.fullmatch(r"[a-z]+(-[a-z]+)+-\d", copied) is not None, copied)


def _invocations(facts: Facts) -> Seen | None:
    if facts.cold is None or facts.warm is None:
        return None
    shown = f"{facts.cold:.2f} s for the slowest of new ones, {facts.warm:.3f} s for one that ran already"
    return (facts.cold < CHANGE_SECONDS, shown)


def _none(exceptions: Sequence[str] | None, otherwise: str = "no exception") -> Seen | None:
    return None if exceptions is None else (not exceptions, ", ".join(exceptions) or otherwise)


Assumptions: TypeAlias = Mapping[str, Callable[[Facts], Seen | None]]
ASSUMPTIONS: Assumptions = {
    "CloudFormation has all permissions with the service role": _permitted,
    "The functions have all permissions within their boundary": _bounded,
    "Without a service role, a change fails when the credentials end": _expires,
    "Route 53 accepts the names of several members within a minute": _named,
    "An output shows the real value from an answer with `NoEcho`": _noecho,
    "CloudFormation deletes several nested stacks at the same time": _at_once,
    "In a replacement, the old instance is deleted before its network interface": _instance_first,
    "EC2 still shows a terminated instance, and refuses to change its protection": _terminated,
    "Each answer of a function fits, with this account's session tokens": _answers_fit,
    "AWS tells the quota of vCPUs, and the default image fits the default volume": _limits,
    "The members count towards the quota of vCPUs that Service Quotas reports": _check_usage,
    f"Lambda reports the account's concurrent executions, and allows at least {LEAST_CONCURRENCY}": _check_concurrency,
    "Lambda refuses too much memory with the message that `etcd-resize why` knows": lambda facts: (
        _check_message(facts.memory_refusal, "'MemorySize' value failed to satisfy constraint")
    ),
    "CloudFormation refuses an update at once if its SSM parameter is deleted": lambda facts: _check_message(
        facts.parameter_refusal, "Unable to fetch parameters"
    ),
    "A secret without a value is not found when it is read, and takes a first value": _check_empty_secret,
    "A permissions boundary also limits presigned requests": _check_presigned,
    "The metric filter of `FailedResizeAlarm` matches Lambda's report of a timeout": _check_timeout_log,
    "The template's summary, or else the processed template, shows that a stack is a cluster": _check_resource_types,
    "EC2 omits the address, the subnet and the VPC of a terminated instance": lambda facts: _none(
        facts.kept_fields, "it omits all three"
    ),
    "`HealthSilentAlarm` does not ring while the stack is created": _silent,
    "CloudFormation refuses another type for a resource before it changes anything": _types,
    "Each service says that a deleted part does not exist": lambda facts: _none(facts.unnoticed),
    "A value in place of a reference to it updates no resource": lambda facts: _none(facts.disturbed),
    "Two updates bring deleted parts back, also in a nested stack": lambda facts: _none(facts.unrepaired),
    "The interfaces of functions hold up a deletion for 45 minutes at most": _interfaces,
    "The function in the VPC reaches S3 by its gateway endpoint": _snapshot,
    "S3 leads a client of this region to a bucket in another one, and copies a snapshot there": _copied,
    "Lambda starts this function before a change is refused as too late": _invocations,
    "The instances have no public address": _public,
    "They have the right time without a way to the internet": _clock,
    "CloudFormation asks `Cluster` when all new instances are there": _apart("CREATE_COMPLETE", "created"),
    "CloudFormation terminates no instance before `Cluster` has answered": _apart(
        "DELETE_IN_PROGRESS", "terminated"
    ),
    "EC2 lets an instance go as soon as the function says so": _deletes_at_once,
    "The name of a nested stack ends in 6 to 13 letters and digits": _names,
    f"The data are on an encrypted volume of {VOLUME_GIB} GiB": _volumes,
    "EC2 refuses to terminate the instance of a member": _protected,
    "A client with a deadline and a second try sees no failed write, and no key is lost": _writes,
    "A client that was told the names once finds the cluster after all of this": _by_name,
    "Only the KMS key is left, which AWS deletes after seven days": lambda facts: _none(
        facts.left, "nothing else"
    ),
}
"""The open questions come first."""
HERE: Assumptions = {
    sentence: look
    for sentence, look in ASSUMPTIONS.items()
    if look not in {_invocations, _expires, _check_timeout_log}
}
"""Those that the playground can check.

Its functions start at another speed, its credentials do not end, and it applies no metric filters.
"""
NOT_SEEN = (
    "What a function does first that was idle for two weeks: deploy another size after that time.",
    "Whether repair brings back a managed policy, or the function that resizes. The trial needs both to clean up.",
    "Whether the DNS names work again after a refused change of VpcId: deploy another VPC with sam, and resolve one.",
    "The bill: look at it after a day.",
    "Whether the stack replaces a dead member: set HealAfterMinutes (docs/production.md), and terminate an instance.",
)


def seen(facts: Facts, assumed: Assumptions) -> dict[str, Seen | None]:
    """What the trial saw of each assumption. Credentials that outlast the trial leave one of them open."""
    return {
        sentence: look(facts)
        for sentence, look in assumed.items()
        if look != _expires or facts.late is not None
    }


def page(facts: Facts, where: str, assumed: Assumptions) -> str:
    """The result of the trial, as Markdown for an issue. What did not hold comes first, and the rest is folded."""
    actual = seen(facts, assumed)
    doubts = doubtful(facts, assumed)
    held = [sentence for sentence in actual if sentence not in doubts]
    lines = [
        f"**{where}: {len(held)} of {len(actual)} assumptions hold.** Credentials: {facts.credentials}.",
        "",
    ]
    lines += [*_table(actual, doubts), ""] if doubts else []
    lines += ["<details><summary>What held, and how long it took</summary>", "", *_table(actual, held), ""]
    lines += ["Seconds: " + ", ".join(f"{part} {seconds:.0f}" for part, seconds in facts.seconds.items()), ""]
    return "\n".join(
        [
            *lines,
            "An hour does not show this:",
            "",
            *(f"- {assumption}" for assumption in NOT_SEEN),
            "</details>",
            "",
        ]
    )


def _table(actual: Mapping[str, Seen | None], sentences: Sequence[str]) -> list[str]:
    rows = [(sentence, actual[sentence]) for sentence in sentences]
    return [
        "| assumption | held | seen |",
        "|---|---|---|",
        *(f"| {sentence} | {_verdict(row)} | {_cell(row[1]) if row else ''} |" for sentence, row in rows),
    ]


def _cell(text: str) -> str:
    """A text of AWS for a table that everybody can read."""
    line = PERSON.sub(r"\1…", " ".join(text.split())).replace("|", "\\|")
    return line if len(line) <= LONGEST else f"{line[:LONGEST]}…"


def _verdict(actual: Seen | None) -> str:
    return "not seen" if actual is None else ("yes" if actual[0] else "**no**")


def doubtful(facts: Facts, assumed: Assumptions) -> list[str]:
    """The assumptions that did not hold, or that the trial did not see."""
    return [sentence for sentence, actual in seen(facts, assumed).items() if not (actual and actual[0])]
