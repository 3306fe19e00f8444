"""The dialect ``cloud-init``: Debian and Ubuntu.

The user's own document is not changed and not read here: it is one part, and the stack's is another. That is a
``#cloud-boothook``, a script that cloud-init runs before all its modules, so nothing in the user's document can merge
with it or turn it off (https://docs.cloud-init.io/en/latest/explanation/format.html). The script writes files, and
lets systemd install etcd before the user's packages and scripts. etcd starts after them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import instance_files, user_document
from etcd_resize.instance.instance_files import PROFILE_PATH, UNITS, lines, profile
from etcd_resize.instance.on_instance import program
from etcd_resize.model.specs import FOLDER, MemberSpec

UNIT = "etcd.service"
INSTALLER_PATH = f"{FOLDER}/install-etcd"
_APT = (
    "export DEBIAN_FRONTEND=noninteractive; dpkg --force-confold --configure -a; apt-get {wait} update &&"
    " dpkg-query -Wf '${{db:Status-Eflag}} ${{binary:Package}}\\n' | sed -n 's/^reinstreq //p' |"
    " xargs -r apt-get {wait} install --yes --reinstall &&"
    " apt-get {wait} install --yes {packages} && apt-mark hold etcd-server"
)
"""If the power failed during an installation, dpkg must go on first, or apt refuses to. And packages of which dpkg may
have unpacked only a part must be installed again. Without confold, dpkg would ask what to do with the user's own
``/etc/default/etcd``, and fail."""
_WAIT = "-qo DPkg::Lock::Timeout=600 -o DPkg::Options::=--force-confold"
"""cloud-init, or Debian's daily upgrade, may use apt at the same time. ``apt-mark hold`` keeps that upgrade from
changing the etcd of all members in the same hour."""
_UNIT = """\
[Unit]
Description=etcd
Documentation=https://etcd.io/docs
Wants=network-online.target
After=network-online.target
[Service]
Type=notify
User=etcd
EnvironmentFile=-/etc/default/etcd
ExecStart=/usr/local/bin/etcd $DAEMON_ARGS
LimitNOFILE=65536
[Install]
WantedBy=multi-user.target
"""
_BETWEEN = "systemd-run --no-block -pType=oneshot -pAfter=cloud-config.service -pBefore=cloud-final.service"
"""The user's packages and scripts come last, in cloud-final.service. So systemd starts the units before it. It does so
at each boot, so a power cut at any time does no harm."""
_FETCHED = "text/x-etcd-resize"


def render(spec: MemberSpec, base: bytes) -> bytes:
    """A script for cloud-init, or with a ``base`` a multi-part document. Raises InvalidRequest if it cannot work."""
    if spec.image:
        raise InvalidRequest(
            "EtcdImage does not work with Dialect=cloud-init: leave it empty, and set EtcdVersion"
        )
    if base and not spec.accepted:
        user_document.check_cloud_init(base)
    script = lines(
        "#cloud-boothook\n#!/bin/sh",
        instance_files.once(_files(spec, base), UNIT, "INSTANCE=$INSTANCE_ID"),
        f"{_BETWEEN} systemctl enable --now {' '.join(instance_files.STARTED)}",
    ).encode()
    return (
        user_document.write(user_document.nested(base), user_document.part("text/cloud-boothook", script))
        if base
        else script
    )


def fetching(url: str, sha256: str) -> bytes:
    """A short document that is replaced by the one at ``url``, if that has this sha256 (hexadecimal).

    cloud-init runs the code of a part handler while it reads its UserData, before it uses the UserData
    (https://docs.cloud-init.io/en/latest/explanation/format.html).
    """
    order = json.dumps({"url": url, "sha256": sha256}, separators=(",", ":"))
    handler = user_document.part("text/part-handler", program("fetch_user_data.py").encode())
    return user_document.write(handler, user_document.part(_FETCHED, order.encode()))


def _files(spec: MemberSpec, base: bytes) -> dict[str, str]:
    called = "/usr/local/bin/etcd" if spec.release else "/usr/bin/etcd"
    etcd = "/usr/lib/etcd-resize/etcd" if spec.release else f"{FOLDER}/etcd"
    files = {
        f"{UNITS}/{UNIT}.d/99-etcd-resize.conf": _drop_in(spec, called),
        PROFILE_PATH: profile(spec),
        **instance_files.guarded(spec, UNIT, spec.environment(), called, etcd),
    }
    if spec.release:
        files |= {
            f"{UNITS}/{UNIT}": _UNIT,
            INSTALLER_PATH: program("install_etcd.py"),
            f"{FOLDER}/tool.sh": program("tool.sh"),
        }
        install = [INSTALLER_PATH, spec.release.url, *spec.release.sums]
    else:
        install = ["/bin/sh", "-c", _APT.format(wait=_WAIT, packages=" ".join(_packages(base)))]
    return files | {f"{UNITS}/{name}": text for name, text in instance_files.units(spec, install).items()}


def _drop_in(spec: MemberSpec, called: str) -> str:
    """etcd's own path is that of ``run.sh`` in this unit. Only there: other programs see the real one."""
    return instance_files.drop_in(
        "User=etcd",
        # run.sh reads both again. They are for an etcd that another ExecStart may call
        *(f"EnvironmentFile={FOLDER}/member", f"EnvironmentFile={instance_files.JOIN_FILE}"),
        f"BindReadOnlyPaths={FOLDER}/run.sh:{called}",
        *([] if spec.release else [f"BindReadOnlyPaths={called}:{FOLDER}/etcd"]),
        f"ExecStartPost=+/bin/sh {FOLDER}/data.sh mark",
        # etcd 3.4, which Debian 12 has, does not start on arm64 without this variable. systemd fills it in
        "Environment=ETCD_UNSUPPORTED_ARCH=%a",
        # systemd makes etcd the owner of these folders. One may be a new volume, which belongs to root
        *("StateDirectory=etcd", "StateDirectory=etcd/default", "StateDirectoryMode=0700"),
        *("[Install]", "WantedBy=multi-user.target"),  # the user's own unit may have none
    )


def _packages(base: bytes) -> Sequence[str]:
    """Debian's packages of etcd, in the version that the user's own document names, if it names one."""
    pinned = re.findall(r"\b(etcd-(?:server|client)=[\w.+:~*-]+)", user_document.uncommented(base))
    return [
        next((package for package in pinned if package.startswith(name)), name)
        for name in ("etcd-server", "etcd-client")
    ]
