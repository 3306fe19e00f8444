"""Orders: files in the folder `control/`, with which a test causes faults while the local AWS runs.

Orders change what happens around a stack, but never a decision of the tested code. These can also be in
`control/<stack>/`, for one stack and its nested stacks:

    hold              lines like `Update Custom::EtcdCluster`: such an event waits while its line is in the file
    lose              a line like that: the next answer to such an event is lost. Then the file is deleted
    at-most           how many functions can run at the same time. Further events wait, as at Lambda's concurrency limit
    retries           pauses in seconds: Lambda runs a failed event again after each pause (on AWS 60 and 120)
    copies            for each line, one more copy of each event is sent at the same time
    idle              the next event fails, as after weeks without one, unless a schedule calls the function. Then the
                      file is deleted
    time-out          the waiting event fails, as if its ServiceTimeout had passed. Then the file is deleted
    scheduled-events  in each line an instance, a code like `instance-retirement`, and a time

These are for the whole account:

    zones             the number of availability zones, instead of three
    not-offered       in each line an instance type or `lambda`, and the name of a zone that does not offer it
    vcpus             the quota of vCPUs in each region, instead of 1000
    lambda-memory     the most memory that a function can have in MB, instead of 10240
    lambda-concurrency  how many invocations can run at the same time, instead of 1000. Further ones are throttled
    launch-fails      in each line a nested stack, like `Member2`, whose new instance ends while it starts
    image-sizes       in each line an image, and the GiB that its volume needs, instead of 8
    company-dns       any line: the VPC's name servers are those of a company, which know no private zone
    alarms            CloudWatch judges its alarms. The line can say by how many seconds its clock is ahead
    throttle          in each line a function: its next invocation is answered with 429, and does not run. Then the line
                      is deleted
    unanswered        the same, but the function runs, and the connection ends without an answer
    omit-optional     CloudFormation also omits the fields that AWS only calls optional: see `omissions.py`
    cold              functions that get a new process for each event
    published         a version of etcd that GitHub also has, and the version whose programs are in its archive

`playground/machines/machines.py` has the orders for machines.
"""

from __future__ import annotations

from pathlib import Path

from playground.server.stack import Stack


class ControlFiles:
    """The control files that apply to one stack and its nested stacks."""

    def __init__(self, control_dir: Path, stack: Stack) -> None:
        root_stack_name = str(stack.record.get("RootId", stack.id)).split("/")[1]
        self._folders = (control_dir, control_dir / root_stack_name)

    def read_lines(self, name: str) -> list[str]:
        """Return the lines of a control file, or an empty list if the file does not exist."""
        return [line for file in self._find_files(name) for line in _read_if_exists(file).splitlines()]

    def consume(self, name: str) -> bool:
        """Delete a control file so that it takes effect only once, and return whether it existed."""
        for file in self._find_files(name):
            file.unlink(missing_ok=True)
            return True
        return False

    def _find_files(self, name: str) -> list[Path]:
        return [file for folder in self._folders if (file := folder / name).is_file()]


def _read_if_exists(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8")
    except FileNotFoundError:  # The file has just been deleted.
        return ""
