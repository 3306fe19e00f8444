"""Draw the parameters and the incidents of an update."""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import get_args

from playground.faults.histories import parameters as shared
from playground.faults.histories.replacements import LARGER_VALUES
from tests.support.fakes.stacks.ageing import ORIGIN_URI
from tests.support.fakes.updates import incidents
from tests.support.fakes.updates.deployment import At, Incident, Phase
from tests.support.fakes.updates.schedules import Schedule

EXCUSED = shared.EXCUSED_EVERYWHERE | dict.fromkeys(
    ("ClientCidr", "LogRetentionDays", "ManagedBy"),
    "No function on the fake stack receives it. The histories draw it.",
)
"""The parameters that the state machine does not draw, each with the reason."""

ETCD_VERSIONS = ("3.5.37", "3.6.17", "3.7.4")
"""One release of each minor version whose checksum is built in."""

SETTING_VALUES = {
    **{name: values for name, values in shared.SETTING_VALUES.items() if name not in EXCUSED},
    "Dialect": ("cloud-init", "ignition"),
    "EtcdVersion": ("", *ETCD_VERSIONS),
    "HealAfterMinutes": ("0", "5"),
    "PrometheusSecurityGroupId": ("", "sg-0123456789abcdef0"),
    "RefreshDays": ("0", "1"),
    "SnapshotCopyBucket": ("", "offsite"),
    "SnapshotCopyKeyArn": ("", shared.EXAMPLE_KEY),
    "SnapshotKeyArn": ("", shared.EXAMPLE_KEY, f"{shared.EXAMPLE_KEY}-2"),
    "Tls": ("on", "off"),
    "TlsAuthorities": ("1", "1,2", "2,1", "2"),
}
"""The values of the settings. Unlike those of the histories, they include changes that must be refused."""

USER_ZONES = {"Z1": "internal", "ZCORP": "corp.internal"}
"""The names of the user's private zones, by ID."""
UNUSED_ZONE_ID = "ZPUBLIC"
"""A twin of the zone ZCORP that the VPC does not use."""
DOMAINS = (
    ("", ""),
    ("off", ""),
    ("renamed.internal", ""),
    ("etcd.corp.internal", ""),
    ("etcd.internal", "Z1"),
    ("etcd.corp.internal", "ZCORP"),
)
"""Valid pairs of Domain and HostedZoneId."""
WRONG_DOMAINS = (("etcd.crop.internal", "ZCORP"), ("etcd.corp.internal", UNUSED_ZONE_ID))
SUBNET_LISTS = ("subnet-a,subnet-b,subnet-c", "subnet-a,subnet-b,subnet-d", "subnet-d,subnet-b,subnet-c")
SIZES = (1, 1, 2, 2, 3, 3, 3, 3, 4, 5, 5, 7)

UPDATE_PHASES: tuple[Phase, ...] = ("start", "Settings", "Member", "launched", *("Cluster",) * 3, "Watch")
ROLLBACK_PHASES: tuple[Phase, ...] = (
    *("rollback", "Settings rollback", "between rollbacks"),
    *("Cluster rollback", "Cluster rollback", "Watch rollback"),
)
FINAL_PHASES: tuple[Phase, ...] = ("cleanup", "end")
FAILURE_PROBABILITY = 0.55
"""How often an update is cancelled, or loses a response."""


def draw_initial_parameters(random: Random) -> dict[str, str]:
    """Draw the parameters of a new stack that differ from the defaults."""
    domain, zone_id = random.choice((DOMAINS[0], *DOMAINS))
    return {
        "ClusterSize": str(random.choice(SIZES[:-2])),
        "EtcdVersion": random.choice(ETCD_VERSIONS[:-1]),
        "Domain": domain,
        "HostedZoneId": zone_id,
        "Tls": random.choice(("on", "on", "off")),
        "ProtectMachines": random.choice(("true", "true", "false")),
        "StabilizationSeconds": random.choice(("0", "0", "0", "5")),
        "HealAfterMinutes": random.choice(SETTING_VALUES["HealAfterMinutes"]),
        "RefreshDays": random.choice(SETTING_VALUES["RefreshDays"]),
        "RestoreFrom": random.choice(("", "", ORIGIN_URI)),
    }


def draw_resize(random: Random, current: Mapping[str, str]) -> dict[str, str]:
    """Draw another size."""
    return {
        "ClusterSize": random.choice([str(size) for size in SIZES if str(size) != current["ClusterSize"]])
    }


def draw_replacement(random: Random, current: Mapping[str, str]) -> dict[str, str]:
    """Draw one of the ways to replace members."""
    number = random.randint(1, int(current["ClusterSize"]))
    sequence_number = int(current["AutomaticReplacement"].partition("-")[0] or 0) + 1
    return random.choice(
        (
            switch_marker(current, f"Replace{number}"),
            switch_marker(current, "Members"),
            {"AutomaticReplacement": f"{sequence_number}-{number}"},
            {"SubnetIds": random.choice([ids for ids in SUBNET_LISTS if ids != current["SubnetIds"]])},
        )
    )


def draw_upgrade(_: Random, current: Mapping[str, str]) -> dict[str, str]:
    """Replace all members with those of the next minor version, if there is one."""
    newer = [version for version in ETCD_VERSIONS if version > current["EtcdVersion"]]
    return {"EtcdVersion": min(newer, default=current["EtcdVersion"]), **switch_marker(current, "Members")}


def draw_enlargement(random: Random, current: Mapping[str, str]) -> dict[str, str]:
    """Draw a larger value for the members, or a newer etcd, without naming a member."""
    newer = [version for version in ETCD_VERSIONS if version > current["EtcdVersion"]]
    values = LARGER_VALUES | {"EtcdVersion": min(newer, default=current["EtcdVersion"])}
    name = random.choice([*values])
    return {name: values[name]}


def draw_failed_attempts(random: Random, current: Mapping[str, str]) -> list[dict[str, str]]:
    """Draw the changes of the updates that fail with ``--disable-rollback``. An empty one reverts the others."""
    attempts = [draw_enlargement(random, current)]
    for _ in range(random.randrange(3)):
        others = (draw_enlargement(random, current), switch_marker(current, "Members"))
        attempts.append(random.choice((*others, {})))
    return attempts


def draw_domain(random: Random, current: Mapping[str, str]) -> dict[str, str]:
    """Draw another domain or hosted zone."""
    others = [
        pair for pair in (*DOMAINS, *WRONG_DOMAINS) if pair != (current["Domain"], current["HostedZoneId"])
    ]
    return dict(zip(("Domain", "HostedZoneId"), random.choice(others), strict=True))


def draw_setting(random: Random, current: Mapping[str, str]) -> dict[str, str]:
    """Draw another value for one setting."""
    name = shared.draw_setting_name(random, SETTING_VALUES)
    values = SETTING_VALUES[name]
    if name == "TlsAuthorities":  # Only the neighbours in this list are valid steps of a rotation.
        index = values.index(current[name])
        values = values[max(index - 1, 0) : index + 2]
    return {name: random.choice([value for value in values if value != current[name]])}


def switch_marker(current: Mapping[str, str], name: str) -> dict[str, str]:
    """Return the other value of a parameter that replaces members."""
    return {name: "green" if current[name] == "blue" else "blue"}


def draw_changes(random: Random, current: Mapping[str, str]) -> dict[str, str]:
    """Draw the parameters that an update changes: a main change, and further ones up to the limit."""
    draw = random.choice((draw_resize, draw_replacement, draw_upgrade, draw_domain, draw_setting))
    changes = {name: value for name, value in draw(random, current).items() if value != current[name]}
    for _ in range(random.choice((0, 1, 2, 2))):
        draw = random.choice((draw_resize, draw_replacement, draw_domain, *(draw_setting,) * 4))
        further = {name: value for name, value in draw(random, current).items() if value != current[name]}
        if changes.keys().isdisjoint(further) and len(changes | further) <= shared.MAX_CHANGED_PARAMETERS:
            changes |= further
    return changes


def draw_incidents(random: Random) -> list[At]:
    """Draw what happens during an update and its rollback."""
    drawn: list[At] = []
    phases = (*UPDATE_PHASES, *FINAL_PHASES)
    if random.random() < FAILURE_PROBABILITY:
        failure = random.choice(
            (
                *(_draw_moment(random, UPDATE_PHASES, incidents.Cancel()) for _ in range(3)),
                At(random.choice(("Settings", "Cluster", "Cluster")), incidents.Cancel()),
                At("Watch", incidents.Cancel()),
                At(random.choice(("Settings", "Member", *("Cluster",) * 4)), incidents.LoseResponse()),
            )
        )
        drawn.append(failure)
        phases = (*UPDATE_PHASES[: UPDATE_PHASES.index(failure.phase) + 1], *ROLLBACK_PHASES, *FINAL_PHASES)
        if isinstance(failure.incident, incidents.Cancel) and failure.phase in {"Settings", "Cluster"}:
            drawn += [
                _draw_moment(
                    random, (*ROLLBACK_PHASES, "cleanup"), incidents.DeliverLate(_draw_pause(random))
                )
                for _ in range(random.randrange(3))
            ]
    others = [_draw_moment(random, phases, draw_incident(random)) for _ in range(random.randrange(4))]
    return [*others, *drawn]


def draw_incident(random: Random) -> Incident:
    """Draw an incident that can happen at any time."""
    weights: dict[Incident, int] = {
        incidents.RunSchedule(random.choice(get_args(Schedule)), helps=random.random() < 0.5): 8,
        incidents.DeliverLate(_draw_pause(random)): 3,
        incidents.DeliverAgain(random.choice((0, 0, 1, 2, random.randrange(20))), _draw_pause(random)): 4,
        incidents.Crash(): 2,
        incidents.OutdatedStatus(): 2,
        incidents.FailMember(random.randrange(10), stops_instance=random.random() < 0.5): 3,
        incidents.RecoverMembers(): 2,
        incidents.Outage(random.choice(get_args(incidents.Service))): 3,
        incidents.FailInstallation(): 1,
    }
    return random.choices([*weights], [*weights.values()])[0]


def _draw_moment(random: Random, phases: tuple[Phase, ...], incident: Incident) -> At:
    phase = random.choice(phases)
    last_checkpoint = random.choice((0, 4, 16, 48)) if phase.startswith("Cluster") else 2
    return At(phase, incident, random.randint(0, last_checkpoint))


def _draw_pause(random: Random) -> int | None:
    return random.choice((None, random.randint(1, 8)))
