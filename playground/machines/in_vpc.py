"""Let programs on the host use the VPC's name server, as programs inside the VPC do.

The script `in-vpc` in the playground's directory runs a command with a private /etc/resolv.conf, which no other
program sees. The script requires root. Without root it is not installed, and the playground uses IP addresses
instead of names.
"""

from __future__ import annotations

import shlex
import subprocess
from pathlib import Path

SCRIPT_NAME = "in-vpc"
RESOLV_CONF = Path("/etc/resolv.conf")
SCRIPT_TEMPLATE = """#!/bin/sh
# Runs a command that finds the names of the playground's VPC: in-vpc etcdctl member list
exec unshare --mount sh -c 'mount --bind "$0" /etc/resolv.conf && exec "$@"' {file} "$@"
"""


def install_dns_wrapper_script(directory: Path, name_server: str) -> bool:
    """Write the wrapper script `in-vpc`, which runs a command with `name_server` as its first DNS server.

    Return whether the script works on this host. A script that does not work is deleted again.
    """
    file, script = directory / "cloud/resolv.conf", directory / SCRIPT_NAME
    host_config = RESOLV_CONF.read_text(encoding="utf-8") if RESOLV_CONF.exists() else ""
    # The host's servers resolve all other names.
    file.write_text(f"nameserver {name_server}\n{host_config}", encoding="utf-8")
    script.write_text(SCRIPT_TEMPLATE.format(file=shlex.quote(str(file))), encoding="utf-8")
    script.chmod(0o755)
    if subprocess.run([str(script), "true"], capture_output=True, check=False).returncode:
        script.unlink()
        return False
    return True


def get_vpc_dns_command_prefix(directory: Path) -> list[str]:
    """Return the arguments to put before a command so that the command uses the VPC's name server.

    The only argument is the path of the wrapper script `in-vpc`. If that script is not installed, return an empty
    list.
    """
    script = directory / SCRIPT_NAME
    return [str(script)] if script.exists() else []
