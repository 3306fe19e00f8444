"""The dialect ``ignition``: Flatcar and Fedora CoreOS, whose etcd is a container.

Flatcar has a unit of its own for it, ``etcd-member.service``, which runs the image in ``ETCD_IMAGE`` and hands its
variables on. Fedora CoreOS has none. There, podman makes a unit of the same name of the document's Quadlet
(https://docs.podman.io/en/latest/markdown/podman-systemd.unit.5.html), which Flatcar does not read. So one drop-in
works for both. Without an image there is no Quadlet, and only Flatcar starts its own etcd.

Ignition runs once, at the first boot, and cannot read gzipped UserData.
"""

from __future__ import annotations

import base64
import gzip
import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import instance_files, user_document
from etcd_resize.instance.instance_files import PROFILE_PATH, profile
from etcd_resize.instance.on_instance import program
from etcd_resize.model.specs import FOLDER, MemberSpec

VERSION = "3.3.0"
"""Of the specification: Flatcar has read it since 3185, Ignition since 2.11."""

UNIT = "etcd-member.service"
DROP_IN = "99-etcd-resize.conf"
"""systemd takes the last drop-in. That must be this one, because it has what the member needs."""

QUADLET_PATH = "/etc/containers/systemd/etcd-member.container"
DATA_DIR = "/var/lib/etcd"

_SAFE = "/:=@,*'"
"""Characters that stay as they are in a ``data:`` URL, so that people can read it."""

CERTIFICATES = "/etc/ssl/certs"
"""The place of FOLDER in the container. Flatcar's wrapper knows no other one."""
_CALLED = "/usr/lib/flatcar/etcd-wrapper /usr/lib/coreos/etcd-wrapper /usr/bin/podman"
_DAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
_INSIDE = ("podman", "exec", "--interactive", "etcd-member", "etcdctl")
_PULL = (
    "tool=$(command -v podman || echo docker); for pause in 5 5 5 0; do $tool pull {image} && exit; sleep $pause; done;"
    " exit 1"
)
"""docker itself tries only once, and if one instance cannot install etcd, the whole update fails."""


def render(spec: MemberSpec, base: bytes) -> bytes:
    """The Ignition document, compact JSON in UTF-8. Raises InvalidRequest if it cannot work."""
    if spec.release:
        raise InvalidRequest(
            "EtcdRelease does not work with Dialect=ignition, whose etcd is a container: leave it empty, and set"
            " EtcdVersion or EtcdImage"
        )
    environment = spec.environment(DATA_DIR, CERTIFICATES)
    for name, value in environment.items():
        if "\n" in value or "\r" in value:  # Flatcar's wrapper writes them into a file, each on a line
            raise InvalidRequest(f"{name} has a line break, which Flatcar cannot hand to etcd")
    source = {"ETCD_SSL_DIR": FOLDER} if spec.authority else {}
    source |= {"ETCD_IMAGE": spec.image} if spec.image else {}
    fixed = {name: value for name, value in environment.items() if name not in instance_files.defaults(spec)}
    # podman and Flatcar's wrapper need root, whichever user the user's own unit names
    contents = instance_files.member_drop_in(fixed | source) + "User=\nGroup=\n"
    pull = _PULL.format(image=spec.image) if spec.image else "true"
    # etcd-1 to etcd-7 have different days, other members that of their address
    number = int(re.findall(r"\d+", f"{spec.identity.address} {spec.identity.name}")[-1])
    install = ["/bin/sh", "-c", f"sh {FOLDER}/container.sh {_DAYS[number % 7]} && {{ {pull}; }}"]
    units = instance_files.units(spec, install)
    stack_document = {
        "ignition": {"version": VERSION},
        "storage": _storage(spec, environment),
        "systemd": {
            "units": [
                {"name": UNIT, "enabled": True, "dropins": [{"name": DROP_IN, "contents": contents}]},
                *(_unit(name, text, enabled=name in instance_files.STARTED) for name, text in units.items()),
            ]
        },
    }
    if base and not spec.accepted:
        user_document.check_ignition(base)
    merge = [_packed(part_text) for part_text in (base, _dump(stack_document)) if part_text]
    return _dump({"ignition": {"version": VERSION, "config": {"merge": merge}}})


def _packed(document: bytes) -> dict[str, str]:
    """A reference that contains the document. Ignition merges them in their order, so the last one wins.

    mtime=0: the same document gives the same bytes, or an Update would look like a change.
    """
    packed = base64.b64encode(gzip.compress(document, mtime=0)).decode()
    return {"source": f"data:;base64,{packed}", "compression": "gzip"}


def fetching(url: str, sha256: str) -> bytes:
    """A short document that Ignition replaces by the one at ``url``, if that has this sha256 (hexadecimal).

    Ignition waits for a server that does not answer, and stops the boot if the sha256 is wrong
    (https://coreos.github.io/ignition/operator-notes/).
    """
    source = {"source": url, "verification": {"hash": f"sha256-{sha256}"}}
    return _dump({"ignition": {"version": VERSION, "config": {"replace": source}}})


def _storage(spec: MemberSpec, environment: Mapping[str, str]) -> dict[str, Any]:
    data = environment["ETCD_DATA_DIR"]
    texts = instance_files.guarded(spec, UNIT, environment, _CALLED, f"{FOLDER}/etcd")
    texts[f"{FOLDER}/container.sh"] = program("container.sh")
    files = [_file(path, text) for path, text in texts.items()]
    if not spec.image:
        return {"files": [_file(PROFILE_PATH, profile(spec)), *files]}
    # Flatcar has an etcdctl, Fedora CoreOS only the one in the container
    inside = [f"--env={variable}" for variable in instance_files.etcdctl(spec, CERTIFICATES)]
    command = " ".join(["sudo", *_INSIDE[:3], *inside, *_INSIDE[3:]])
    alias = f"command -v etcdctl >/dev/null || alias etcdctl='{command}'\n"
    return {
        "directories": [{"path": data, "mode": 0o700}],
        "files": [
            _file(QUADLET_PATH, _quadlet(spec, data)),
            _file(PROFILE_PATH, profile(spec) + alias),
            *files,
        ],
    }


def _unit(name: str, text: str, *, enabled: bool) -> dict[str, Any]:
    return {"name": name, "contents": text} | ({"enabled": True} if enabled else {})


def _quadlet(spec: MemberSpec, data: str) -> str:
    return instance_files.lines(
        *("[Unit]", "Description=etcd", "Wants=network-online.target", "After=network-online.target", ""),
        *("[Container]", "ContainerName=etcd-member", f"Image={spec.image}"),
        *("Entrypoint=/usr/local/bin/etcd", "Network=host", "User=0"),
        # with a label for containers on FOLDER, SELinux would keep systemd from the file that says which cluster
        "SecurityLabelDisable=true",
        f"Volume={data}:{data}",
        *([f"Volume={FOLDER}:{CERTIFICATES}:ro"] if spec.authority else []),
        # the variables of the drop-in, which podman takes from systemd
        "PodmanArgs=--env=ETCD_* --env=GOMEMLIMIT",
        # podman hands a proxy on, and etcd would send its traffic for other members there
        "PodmanArgs=--http-proxy=false",
        *("", "[Install]", "WantedBy=multi-user.target"),
    )


def _file(path: str, text: str) -> dict[str, Any]:
    return {
        "path": path,
        "mode": 0o755 if text.startswith("#!") else 0o644,
        "contents": {"source": f"data:,{quote(text, safe=_SAFE)}"},
    }


def _dump(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()
