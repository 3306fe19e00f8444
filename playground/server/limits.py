"""Simulate the limits of an account, such as its vCPU quota, as configured by the control files.

`control_files.py` describes these files, which can also remove a service from an availability zone.
"""

from __future__ import annotations

import threading
from pathlib import Path

from playground.server import internals

DEFAULT_VCPU_QUOTA = 1000
DEFAULT_IMAGE_SIZE_GIB = 8
FREE_PLAN_TYPES = ("c7i-flex.large", "m7i-flex.large", "t3.micro", "t3.small", "t4g.micro", "t4g.small")
"""The instance types that EC2 launches on the Free plan (https://github.com/RhinoSecurityLabs/cloudgoat/issues/375)."""
VCPUS_BY_INSTANCE_SIZE = {"xlarge": 4, "2xlarge": 8, "4xlarge": 16}
"""The number of vCPUs by instance size. Smaller sizes have one or two."""

launch_lock = threading.Lock()
"""The lock that is held from the quota check to the launch, so that parallel launches cannot exceed the quota."""


def read_control_lines(control_dir: Path, file_name: str) -> list[str]:
    """Return the lines of a control file, or an empty list if the file does not exist.

    Tests write these files to configure the whole simulated account.
    """
    try:
        return (control_dir / file_name).read_text(encoding="utf-8").splitlines()
    except FileNotFoundError:
        return []


def read_vcpu_quota(control_dir: Path) -> int:
    """Return how many vCPUs may run in one region."""
    return read_control_number(control_dir, "vcpus", DEFAULT_VCPU_QUOTA)


def read_plan(control_dir: Path) -> str:
    """Return the account's plan, which is FREE or PAID."""
    return "".join(read_control_lines(control_dir, "plan")) or "PAID"


def read_control_number(control_dir: Path, file_name: str, default: int) -> int:
    """Return the number that a test has written to a file in `control_dir`, or `default` if there is none."""
    return int("".join(read_control_lines(control_dir, file_name)[:1]) or default)


def get_vcpu_count(instance_type: str) -> int:
    """Return the number of vCPUs of an instance type."""
    family, _, size = instance_type.partition(".")
    is_small_t2 = family == "t2" and size in {"nano", "micro", "small"}
    if is_small_t2 or (size == "medium" and not family.startswith("t")):
        return 1
    return VCPUS_BY_INSTANCE_SIZE.get(size, 2)


def count_used_vcpus() -> int:
    """Return the total number of vCPUs of all running instances."""
    running = [
        instance for instance in internals.ec2._instances.values() if instance["State"]["Name"] == "running"
    ]
    return sum(get_vcpu_count(instance["InstanceType"]) for instance in running)


def read_image_size(control_dir: Path, image: str) -> int:
    """Return the size of an AMI's snapshot in GiB, which is the minimum size of an instance's root volume."""
    return int(
        dict(line.split() for line in read_control_lines(control_dir, "image-sizes") if line).get(
            image, DEFAULT_IMAGE_SIZE_GIB
        )
    )
