"""Turn a Debian machine into one that boots like CoreOS, and serve the document that it fetches."""

from __future__ import annotations

import os
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from tests.support.machines import coreos
from tests.support.processes.etcd import require_etcd

ETCD_VERSION = SUPPORTED_ETCD_VERSIONS[0]
"""The last minor version with proxies and the old discovery. CoreOS uses both, and the stack's drop-ins disable
them."""


class DocumentServer:
    """A web server, on the loopback interface by default. The first ``refusals`` requests get status 503."""

    def __init__(self, body: bytes, refusals: int, address: str = "127.0.0.1") -> None:
        self.body, self.refusals, self.request_count = body, refusals, 0
        outer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                outer.request_count += 1
                refused = outer.request_count <= outer.refusals
                self.respond(503 if refused else 200, b"" if refused else outer.body)

            def respond(self, status: int, body: bytes) -> None:
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                """Print nothing."""

        self.server = ThreadingHTTPServer((address, 0), Handler)
        self.url = f"http://{address}:{self.server.server_port}/user data?it's&a=$HOME".replace(" ", "%20")
        self.thread = threading.Thread(target=self.server.serve_forever)
        self.thread.start()

    def stop(self) -> None:
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


ETCD_UID = 232
COREOS_UNITS = {
    "etcd2.service": """\
[Unit]
Description=etcd2
Conflicts=etcd.service

[Service]
User=etcd
Type=notify
Environment=ETCD_DATA_DIR=/var/lib/etcd2
Environment=ETCD_NAME=%m
ExecStart=/usr/bin/etcd2
Restart=always
RestartSec=10s
LimitNOFILE=40000
TimeoutStartSec=0
""",
    "user-cloudinit.service": """\
[Unit]
Description=Load cloud-config from /srv/user-data
After=dbus.service

[Service]
Type=oneshot
RemainAfterExit=yes
EnvironmentFile=-/etc/environment
ExecStart=/usr/bin/coreos-cloudinit --from-file=/srv/user-data
""",
    "fleet.service": """\
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
""",
}
"""CoreOS's etcd unit, its unit that applies the UserData at every boot, and a stub for fleet."""


def install_coreos_files(root: Path, base: Path, document: bytes, address: str) -> None:
    """Add CoreOS's files to a Debian machine.

    ``root`` is the machine's writable root directory, and ``base`` is the Debian root file system below it.
    """
    units = root / "usr/lib/systemd/system"
    units.mkdir(parents=True, exist_ok=True)
    for name, text in COREOS_UNITS.items():
        (units / name).write_text(text)
    wants = root / "etc/systemd/system/multi-user.target.wants"
    wants.mkdir(parents=True, exist_ok=True)
    (wants / "user-cloudinit.service").symlink_to("/usr/lib/systemd/system/user-cloudinit.service")
    for name, line in {
        "passwd": f"etcd:x:{ETCD_UID}:{ETCD_UID}::/var/lib/etcd2:/usr/sbin/nologin\n",
        "group": f"etcd:x:{ETCD_UID}:\n",
    }.items():
        (root / "etc" / name).write_text((base / "etc" / name).read_text() + line)
    (root / "etc/environment").write_text(f"COREOS_PRIVATE_IPV4={address}\nCOREOS_PUBLIC_IPV4=\n")
    (root / "srv/user-data").write_bytes(document)
    shutil.copy(require_etcd(ETCD_VERSION), root / "usr/bin/etcd2")
    for name in ("etcdctl", "etcdutl"):
        shutil.copy(require_etcd(ETCD_VERSION).with_name(name), root / "usr/bin" / name)
    cloudinit = root / "usr/bin/coreos-cloudinit"
    if real := shutil.which("coreos-cloudinit"):
        shutil.copy(real, cloudinit)
    else:
        cloudinit.write_text("#!/usr/bin/python3\n" + Path(coreos.__file__).read_text())
    cloudinit.chmod(0o755)
    (root / "var/lib/etcd2").mkdir()
    os.chown(root / "var/lib/etcd2", ETCD_UID, ETCD_UID)
