"""A playground whose functions and machines can be broken by orders in files."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

from playground.client.local import Playground
from playground.machines import network

TIMEOUT_SECONDS = 12
"""TimeoutSeconds of every stack here: a new instance must be ready by then, or the stack rolls back."""
INSIDE = Path(__file__).with_name("inside")
CLOCK = Path(__file__).with_name("clock.py")

MACHINE = """#!/bin/sh
# Stands for the etcd that an instance installs: runs it, unless an order for the machine says otherwise.
etcd={etcd}
orders={control}/${{ETCD_NAME%-*}}/machines
[ -n "$ETCD_NAME" ] || exec "$etcd" "$@"
while read -r name what more; do
    [ "$name" = "$ETCD_NAME" ] || continue
    case $what in
    never) exec sleep 3600 ;;
    loop) exec timeout --signal KILL "$more" "$etcd" ;;
    clock) {python} {clock} $$ "$more" & ;;
    full) exec unshare --mount sh -c 'mount -t tmpfs -o size=2m tmpfs "$ETCD_DATA_DIR" && exec "$0"' "$etcd" ;;
    esac
done <"$orders"
exec "$etcd" "$@"
"""


class Cloud(Playground):
    """A playground whose functions and machines read orders."""

    def start(self) -> None:
        """Also remove the routes by which a run that was killed has cut off addresses of this network."""
        super().start()
        if os.geteuid() == 0 and shutil.which("ip"):
            kind = ("table", "local", "type", "blackhole", "root", f"{self.network}.0.0/16")
            for route in network.ip("route", "show", *kind).splitlines():
                network.ip("route", "delete", *route.split(), "table", "local")

    def _program(self) -> Path:
        etcd = super()._program()
        image = self.directory / "image/etcd"
        image.parent.mkdir(parents=True, exist_ok=True)
        paths = {"etcd": etcd, "control": self.control, "python": sys.executable, "clock": CLOCK}
        text = MACHINE.format(**{name: shlex.quote(str(path)) for name, path in paths.items()})
        image.write_text(text, encoding="utf-8")
        image.chmod(0o755)
        for name in ("etcdctl", "etcdutl"):
            (image.parent / name).unlink(missing_ok=True)
            (image.parent / name).symlink_to(etcd.parent / name)
        return image

    def _cloud_environment(self) -> dict[str, str]:
        environment = super()._cloud_environment()
        path = os.pathsep.join((str(INSIDE), environment["PYTHONPATH"]))
        return environment | {"PYTHONPATH": path, "FAULTS_ORDERS": str(self.control)}
