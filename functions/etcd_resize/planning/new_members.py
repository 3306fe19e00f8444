"""Decide whether a new member could join with the stack's settings, although none is being launched.

The stack can have settings with which no member has started, so a wrong value would otherwise go unnoticed until a
member has to be replaced.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_resize.errors import Problem
from etcd_resize.etcd import releases
from etcd_resize.etcd.options import Options, format_etcd_options
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.formats.versions import parse_version
from etcd_resize.model.records import ManagedMember
from etcd_resize.planning.rules import compute_min_volume_gib, find_quota_error

VERSION_PARAMETERS = ("EtcdRelease", "EtcdImage", "EtcdVersion")
"""The parameters that select the etcd of new members, in the order of their precedence."""
_FAMILY_PATTERNS = {
    "arm64": re.compile(r"a1|[a-z]+[0-9]+g[a-z]*"),
    "x86_64": re.compile(r"[cdhimrtxz][1-8]([abdeinz]+(-flex)?)?"),
}
"""The names of EC2's instance families, by CPU architecture. The letter g after the generation stands for Graviton
(https://docs.aws.amazon.com/ec2/latest/instancetypes/instance-type-names.html)."""
_BURSTABLE_FAMILIES = {"arm64": "t4g", "x86_64": "t3"}
_BURSTABLE_SIZES = ("nano", "micro", "small", "medium", "large", "xlarge", "2xlarge")


@dataclass(frozen=True)
class NewMember:
    """What a new member would get. A version or an architecture is empty if it is unknown."""

    version: str
    version_parameter: str
    """The parameter in ``VERSION_PARAMETERS`` that names ``version``, or empty if the image determines it."""
    instance_type: str
    image_architecture: str
    quota: int
    volume_gib: int
    install_method: str
    """What the member installs: ``archive``, ``image``, or nothing."""


@dataclass(frozen=True)
class RunningCluster:
    """The cluster that a new member would join."""

    members: Sequence[ManagedMember]
    version: str
    """The lowest version of etcd among the members, or empty if it is unknown."""
    database_size: int = 0
    """The size of the largest database in bytes, or 0 if it is unknown."""


@dataclass(frozen=True)
class JoinObstacle:
    """A setting with which no new member can join."""

    text: str
    parameters: tuple[str, ...]
    """The parameters that can cause the obstacle."""
    correction: Mapping[str, str]
    """The values of the parameters with which a member could join."""
    subcommand: tuple[str, ...] = ()
    """The arguments of ``etcd-resize`` that apply the correction, if a plain ``deploy`` is not enough."""
    alternative: str = ""
    """Another remedy, which may be closer to what the user has intended."""

    def to_problem(self) -> Problem:
        """Describe the obstacle, together with its remedy and the command that removes it."""
        # sam rejects an assignment without a value, and a shell removes the quotes.
        assignments = " ".join("=".join((name, value or '""')) for name, value in self.correction.items())
        remedy = ", or ".join(filter(None, (f"set {assignments}", self.alternative)))
        words = self.subcommand or ("deploy", *map("=".join, self.correction.items()))
        text = f"a new member could not join, because {self.text}"
        return Problem("join", text, remedy, format_command("etcd-resize", *words))


def find_join_obstacles(member: NewMember, cluster: RunningCluster) -> list[JoinObstacle]:
    """Return the settings that certainly keep this member from joining. Whatever is unknown is no obstacle.

    The version and the quota of a stack's first members are checked when these members are created.
    """
    obstacles = [_find_type_obstacle(member, cluster)]
    if cluster.members:
        obstacles += [_find_version_obstacle(member, cluster), _find_quota_obstacle(member, cluster)]
    return list(filter(None, obstacles))


def _find_type_obstacle(member: NewMember, cluster: RunningCluster) -> JoinObstacle | None:
    """Return an obstacle if the type does not fit the image. Its command names members of another type."""
    obstacle = find_architecture_obstacle(member.instance_type, member.image_architecture)
    if not obstacle:
        return None

    matching = obstacle.correction["InstanceType"]
    if all(managed.launch_settings.get("InstanceType") == matching for managed in cluster.members):
        return obstacle
    return replace(obstacle, subcommand=("replace", "--all", f"InstanceType={matching}"))


def _find_version_obstacle(member: NewMember, cluster: RunningCluster) -> JoinObstacle | None:
    new = parse_version(member.version)
    running = parse_version(cluster.version)
    if not (new and running):
        return None
    error = releases.find_version_conflict(member.version, [cluster.version], member.install_method)
    if not error:
        return None

    text = error.problem.text
    parameter = member.version_parameter
    alternative = error.problem.remedy if new > running else ""
    working = releases.choose_next_upgrade_version(cluster.version, [cluster.version], member.install_method)
    if parameter == "EtcdVersion":
        # Unlike a deployment, an upgrade looks up the checksum of the release.
        return JoinObstacle(text, VERSION_PARAMETERS, {parameter: working}, ("upgrade", working), alternative)

    # Without these parameters, new members get the cluster's minor version.
    cleared = dict.fromkeys(filter(None, (parameter, "EtcdVersion")), "")
    alternative = alternative or (f"point {parameter} to etcd {working}" if parameter else "")
    # The release that takes the place of a mirror's can differ from the members' own.
    subcommand = ("replace", "--all", *map("=".join, cleared.items())) if parameter else ()
    return JoinObstacle(text, VERSION_PARAMETERS, cleared, subcommand, alternative)


def _find_quota_obstacle(member: NewMember, cluster: RunningCluster) -> JoinObstacle | None:
    """Return an obstacle if the database fits into the quota of the present members, but not into that of a new one.

    A database that has outgrown its present members raises etcd's alarm, which is reported separately.
    """
    quota = min(managed.quota for managed in cluster.members)
    error = find_quota_error(member.quota, cluster.database_size)
    if not error or quota <= member.quota:
        return None
    volume_gib = compute_min_volume_gib(quota)
    volume = {"VolumeSize": str(volume_gib)} if volume_gib > member.volume_gib else {}
    parameters = ("QuotaBackendBytes", "VolumeSize")
    return JoinObstacle(error.problem.text, parameters, {"QuotaBackendBytes": str(quota), **volume})


def find_architecture_obstacle(instance_type: str, image: str) -> JoinObstacle | None:
    """Return an obstacle if the instance type certainly cannot run an image of the architecture ``image``."""
    needed = get_instance_type_architecture(instance_type)
    if needed in {"", image} or image not in _BURSTABLE_FAMILIES:
        return None
    size = instance_type.partition(".")[2]
    matching = f"{_BURSTABLE_FAMILIES[image]}.{size if size in _BURSTABLE_SIZES else _BURSTABLE_SIZES[-1]}"
    return JoinObstacle(
        f"InstanceType {instance_type} has the architecture {needed}, and the image has {image}",
        ("InstanceType",),
        {"InstanceType": matching},
        alternative=f"set ImageId to an image for {needed}. To give running members another architecture, also"
        " switch Members",
    )


def get_instance_type_architecture(instance_type: str) -> str:
    """Return EC2's name for the CPU architecture of an instance type, or an empty string for an unusual family."""
    family = instance_type.partition(".")[0]
    return next((name for name, pattern in _FAMILY_PATTERNS.items() if pattern.fullmatch(family)), "")


def find_risky_options(options: Options) -> Iterator[Problem]:
    """Yield a notice if ``EtcdOptions`` turns off a safeguard of etcd."""
    if ("strict-reconfig-check", "false") in options:
        yield Problem(
            "options",
            "with strict-reconfig-check=false, etcd accepts changes of the membership that cost the quorum",
            "replace all members without it in EtcdOptions",
        )


def find_untried_options(options: Options, members: Sequence[ManagedMember]) -> Iterator[Problem]:
    """Yield a notice if none of these members has started with some options. Only etcd knows which values it takes."""
    tried = {word for managed in members for word in managed.launch_settings["EtcdOptions"].split()}
    if untried := tuple(option for option in options if "=".join(option) not in tried):
        yield Problem(
            "options",
            f"no member has started with {format_etcd_options(untried)} in EtcdOptions yet, so etcd may reject that"
            " when a member has to be replaced",
            "replace one member now to find out",
        )
