"""Provide a playground whose functions and machines can be broken through control files."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

from playground.client.local import Playground
from playground.machines import network

SITECUSTOMIZE_DIRECTORY = Path(__file__).with_name("inside")
CLOCK_SCRIPT_PATH = Path(__file__).with_name("clock.py")

ETCD_WRAPPER_TEMPLATE = """#!/bin/sh
# Run the real etcd, unless the control file `machines` has a fault injection rule for this member.
etcd={etcd}
rules={control}/${{ETCD_NAME%-*}}/machines
[ -n "$ETCD_NAME" ] || exec "$etcd" "$@"
while read -r name action argument; do
    [ "$name" = "$ETCD_NAME" ] || continue
    case $action in
    never) exec sleep 3600 ;;
    loop) exec timeout --signal KILL "$argument" "$etcd" ;;
    clock) {python} {clock} $$ "$argument" & ;;
    deaf) export ETCD_LISTEN_PEER_URLS="${{ETCD_LISTEN_PEER_URLS%:*}}:2382" ;;
    full) exec unshare --mount sh -c 'mount -t tmpfs -o size=2m tmpfs "$ETCD_DATA_DIR" && exec "$0"' "$etcd" ;;
    esac
done <"$rules"
exec "$etcd" "$@"
"""


class FaultPlayground(Playground):
    """A playground whose functions and machines read fault injection rules from control files."""

    def start(self) -> None:
        """Start the playground, and remove any blackhole routes that a killed test run has left behind.

        The routes are removed only if this process runs as root and the ``ip`` command is installed.
        """
        super().start()
        # Each run uses the same stack names, and the command keeps files for them, such as certificates.
        shutil.rmtree(self.directory / "etcd-resize", ignore_errors=True)
        if os.geteuid() == 0 and shutil.which("ip"):
            route_filter = ("table", "local", "type", "blackhole", "root", f"{self.network}.0.0/16")
            for route in network.run_ip("route", "show", *route_filter).splitlines():
                network.run_ip("route", "delete", *route.split(), "table", "local")

    def _find_etcd_binary(self) -> Path:
        """Create a wrapper script for etcd, and return its path instead of the path of the real binary.

        The script applies the member's fault injection rules before it runs etcd.
        """
        etcd = super()._find_etcd_binary()
        image = self.directory / "image/etcd"
        image.parent.mkdir(parents=True, exist_ok=True)
        paths = {
            "etcd": etcd,
            "control": self.control_dir,
            "python": sys.executable,
            "clock": CLOCK_SCRIPT_PATH,
        }
        text = ETCD_WRAPPER_TEMPLATE.format(**{name: shlex.quote(str(path)) for name, path in paths.items()})
        image.write_text(text, encoding="utf-8")
        image.chmod(0o755)
        for name in ("etcdctl", "etcdutl"):
            (image.parent / name).unlink(missing_ok=True)
            (image.parent / name).symlink_to(etcd.parent / name)
        return image

    def _build_server_environment(self) -> dict[str, str]:
        """Return the server's environment, extended so that Lambda functions load the fault injection module."""
        environment = super()._build_server_environment()
        path = os.pathsep.join((str(SITECUSTOMIZE_DIRECTORY), environment["PYTHONPATH"]))
        return environment | {"PYTHONPATH": path, "FAULTS_ORDERS": str(self.control_dir)}
