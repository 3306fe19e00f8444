"""Describe the machine on which a benchmark runs, and prepare the benchmark's folder on it."""

from __future__ import annotations

import argparse
import os
import platform
import shutil
from dataclasses import dataclass
from pathlib import Path

WORKING_FOLDER_NAME = "bench.tmp"


@dataclass(frozen=True)
class CpuTimes:
    """The clock ticks of all cores since this machine has booted."""

    used: int
    stolen: int
    """The steal time, during which this virtual machine had work to do, but its hypervisor did not run it."""

    def compute_steal_percent(self, earlier: CpuTimes) -> int:
        """Return the percentage of the CPU time that this machine has asked for since ``earlier``, but not received."""
        used, stolen = self.used - earlier.used, self.stolen - earlier.stolen
        return round(100 * stolen / (used + stolen)) if stolen else 0


def read_cpu_times(statistics: Path = Path("/proc/stat")) -> CpuTimes:
    """Read the CPU times from the kernel's statistics."""
    fields = statistics.read_text(encoding="utf-8").split()[1:9]
    user, nice, system, _idle, _iowait, interrupts, soft_interrupts, stolen = map(int, fields)
    return CpuTimes(user + nice + system + interrupts + soft_interrupts, stolen)


def describe_host_hardware() -> str:
    """Return a description of this machine's cores, CPU model and memory."""
    cpu_info = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    models = (line.partition(": ")[2] for line in cpu_info if line.startswith("model name"))
    gibibytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 1024**3
    model = next(models, platform.machine())
    return f"{len(os.sched_getaffinity(0))} cores of {model} with {gibibytes:.0f} GiB of memory"


def add_directory_option(parser: argparse.ArgumentParser, default: Path) -> None:
    """Add the option ``--directory``, whose value is an absolute path."""
    parser.add_argument(
        "--directory",
        type=_parse_directory,
        default=default,
        help=f"where to create the working folder {WORKING_FOLDER_NAME}, which each run empties",
    )


def create_working_folder(directory: Path) -> Path:
    """Return an empty folder in ``directory`` that replaces the folder of the last run. All other files are kept."""
    folder = directory / WORKING_FOLDER_NAME
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    return folder


def _parse_directory(text: str) -> Path:
    if not text:
        raise argparse.ArgumentTypeError("the path must not be empty")
    return Path(text).resolve()
