"""Read the control files, with which a test injects faults while the local AWS runs.

The files are in the folder `control/`. They change what happens around a stack, but never a decision of the code
under test. The following files can also be in `control/<stack>/`, where they apply to one stack and its nested stacks:

    hold                Lines such as `Update Custom::EtcdCluster`. A matching event waits while its line is present.
    lose                A line as in `hold`. The next response to a matching event is lost, and the file is deleted.
    at-most             How many functions can handle events at the same time. Further events wait.
    retries             Delays in seconds. Lambda retries a failed event after each delay (on AWS, 60 and 120).
    copies              For each line, one more copy of each event is sent at the same time.
    idle                The next event fails as if its function had been idle for weeks, and the file is deleted.
                        Functions that a schedule invokes are not affected.
    time-out            The waiting event fails as if its ServiceTimeout had passed, and the file is deleted.
    scheduled-events    Each line has an instance ID, an event code such as `instance-retirement`, and a time.

The file `denied` can only be in `control/<stack>/`. Each line has a caller, an action that AWS denies to it, and a type
of policy, as in `Provider kms:Decrypt service control policy`. The caller is the logical ID of a function's role
without `Role`, or `CloudFormation` for the service role. For a function, `ACTION@ARN` denies only one resource.

The same holds for the file `demanded`. Each line has a type of resource, and an action that the service role must then
be allowed in order to create or update one, as in `AWS::EC2::Instance ec2:DescribeInstanceStatus`.

The following files apply to the whole account:

    zones               The number of availability zones. The default is 3.
    not-offered         Each line has an instance type or `lambda`, and the name of a zone that does not offer it.
    metadata-tags       The account's default puts tags into the instance metadata, so EC2 refuses a key with a space
                        or a slash. The file needs a line.
    no-capacity         Each line names a zone in which instances can neither be launched nor started. The line can
                        also name a cluster or an instance type, to which it is then limited.
    zone-outage         Each line names a zone whose instances are unreachable, and can be limited in the same way.
                        Launches and starts fail. Instances remain `stopping` or `shutting-down`, and keep running,
                        until the line is deleted. With the word `fail`, those calls fail instead. With the word
                        `unannounced`, EC2 still lists the zone as available.
    vcpus               The vCPU quota of each region. The default is 1000.
    plan                The account's plan, `FREE` or `PAID`. The Free plan launches only a few instance types.
    allowed-regions     Each line names a region. A service control policy denies the requests to all other regions.
    terminated-seconds  How long EC2 continues to list an instance that is terminated from now on. The default is 3600.
    lambda-memory       The maximum memory of a function in MB. The default is 10240.
    lambda-concurrency  How many invocations can run at the same time before Lambda throttles. The default is 1000.
    lambda-sandbox      The functions run without fallocate and /dev/shm, and can write only to their temporary folder.
                        This needs root. See `playground/client/functions/lambda_sandbox.py`.
    launch-fails        Each line names a nested stack, such as `Member2`, whose new instance terminates at launch.
    image-sizes         Each line has an image ID, and the minimum size of its root volume in GiB. The default is 8.
    company-dns         If the file has any line, the VPC uses custom name servers that resolve no private zone.
    slow-dns            How many seconds a change in Route 53 is pending. While the file exists, the VPC's resolver also
                        caches records and misses. See `route53/slow_dns.py`.
    alarms              If the file has a line, CloudWatch evaluates its alarms. The line can give the number of
                        seconds by which CloudWatch's clock is ahead.
    throttle            Each line names a function. Its next invocation is rejected with status 429, and the line is
                        deleted.
    unanswered          Each line names a function. Its next invocation runs, but the connection closes without a
                        response, and the line is deleted.
    omit-optional       CloudFormation also omits the fields that AWS documents as optional. See `omissions.py`.
    eventual-consistency
                        DescribeStacks gives outdated answers, and omits the outputs in every status that is in progress
                        or has failed. See `cloudformation/eventual_consistency.py`.
    security-groups     Security groups filter the traffic of container machines. See `ec2/traffic_filter.py`.
    deleted-keys        Each line has the ARN of a KMS key that is pending deletion, and whose waiting period is over.
    cold                The functions that get a new process for each event.
    published           An additional etcd version that GitHub offers, and the version whose binaries are in its
                        archive.

`MachineManager` in `playground/machines/machines.py` describes the control files for machines.
"""

from __future__ import annotations

from pathlib import Path

from playground.server.cloudformation.stack import Stack


class ControlFiles:
    """The control files that apply to one stack and its nested stacks."""

    def __init__(self, control_dir: Path, stack: Stack) -> None:
        root_stack_name = str(stack.record.get("RootId", stack.id)).split("/")[1]
        self._folders = (control_dir, control_dir / root_stack_name)

    def read_lines(self, name: str) -> list[str]:
        """Return the lines of the control file with this name.

        The file can exist both for the whole account and for this stack. The account's lines come first. A file
        that does not exist contributes no lines.
        """
        return [line for file in self._find_files(name) for line in read_if_exists(file).splitlines()]

    def delete_if_exists(self, name: str) -> bool:
        """Delete a control file, and return whether it existed.

        Callers use this method for faults that must be injected only once.
        """
        for file in self._find_files(name):
            file.unlink(missing_ok=True)
            return True
        return False

    def _find_files(self, name: str) -> list[Path]:
        return [file for folder in self._folders if (file := folder / name).is_file()]


def read_if_exists(file: Path) -> str:
    """Return the text of a control file, or an empty string if it does not exist."""
    try:
        return file.read_text(encoding="utf-8")
    except FileNotFoundError:
        return ""
