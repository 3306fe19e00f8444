"""Render UserData in the dialect ``cloud-init``, for Debian and Ubuntu.

The user's document is neither changed nor interpreted here. It becomes one MIME part, and the stack's script
becomes another. That script is a ``#cloud-boothook``, which cloud-init runs before all its modules, so nothing in
the user's document can merge with it or disable it (https://docs.cloud-init.io/en/latest/explanation/format.html).

The script writes files, and has systemd install etcd before the user's packages and scripts. etcd starts after
them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import base_user_data, dialect_checks, instance_files, mime
from etcd_resize.instance.instance_files import (
    PROFILE_PATH,
    SYSTEMD_UNIT_DIR,
    join_lines,
    render_etcdctl_shell_profile,
)
from etcd_resize.instance.on_instance import read_program
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR, MemberSpec

ETCD_UNIT = "etcd.service"
INSTALLER_PATH = f"{INSTANCE_CONFIG_DIR}/install-etcd"
_APT_INSTALL_COMMAND = (
    "export DEBIAN_FRONTEND=noninteractive; dpkg --force-confold --configure -a; apt-get {wait} update &&"
    " dpkg-query -Wf '${{db:Status-Eflag}} ${{binary:Package}}\\n' | sed -n 's/^reinstreq //p' |"
    " xargs -r apt-get {wait} install --yes --reinstall &&"
    " apt-get {wait} install --yes {packages} && apt-mark hold etcd-server"
)
"""If the power failed during an installation, dpkg must finish that first, or apt refuses to run. Packages that
dpkg may have unpacked only partly must be reinstalled. Without confold, dpkg would ask what to do with the user's
``/etc/default/etcd``, and fail."""
_APT_OPTIONS = "-qo DPkg::Lock::Timeout=600 -o DPkg::Options::=--force-confold"
"""apt waits for its lock, because cloud-init or Debian's daily upgrade may be using apt at the same time.
``apt-mark hold`` keeps that upgrade from changing or restarting etcd."""
_ETCD_UNIT_FILE = """\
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
_RUN_BEFORE_CLOUD_FINAL = (
    "systemd-run --no-block -pType=oneshot -pAfter=cloud-config.service -pBefore=cloud-final.service"
)
"""The user's packages and scripts come last, in cloud-final.service, so systemd starts the stack's units before
that service. It does so at every boot, so a power cut at any time is harmless."""
_EARLY_AGENT_DROP_INS = {
    f"/run/systemd/system/{instance_files.AGENT_UNIT}{suffix}.d/early.conf": join_lines(
        "[Unit]", "DefaultDependencies=no", "Conflicts=shutdown.target", "Before=shutdown.target"
    )
    for suffix in (".socket", "@.service")
}
"""These let the agent answer while an early module such as bootcmd hangs, which holds up all ordinary units. They last
only for the first boot, because a member's agent would report its data as lost before the volumes are mounted."""
_READ_INSTANCE_ID = f"""\
instance=${{INSTANCE_ID:-$(cat /var/lib/cloud/data/instance-id)}}
case $instance in
'' | iid-datasource-none) instance=$(sed -n 's/^INSTANCE=//p' {INSTANCE_CONFIG_DIR}/settings) ;;
esac"""
"""cloud-init has deprecated the variable, and uses a placeholder if the metadata service does not respond. An
unknown ID counts as unchanged, because a changed ID makes the script discard the member."""
_FETCH_CONTENT_TYPE = "text/x-etcd-resize"
_SAVE_ERRORS_SCRIPT = f"{INSTANCE_CONFIG_DIR}/save_boot_errors.sh"
_SAVE_ERRORS_DROP_INS = {
    f"{SYSTEMD_UNIT_DIR}/{unit}.service.d/etcd-resize.conf": join_lines(
        "[Service]", f"ExecStartPre=-/bin/sh {_SAVE_ERRORS_SCRIPT}"
    )
    for unit in ("cloud-init-local", "cloud-init", "cloud-init-network")
}
"""cloud-init's first stage deletes the errors of the previous boot. A script that runs just before it finds them,
however suddenly that boot has ended. If an image skips that stage, the second one is first. Its unit has two names."""
_UPGRADE_HOUR_SCRIPT = f"{INSTANCE_CONFIG_DIR}/upgrade_hour.sh"
_UPGRADE_HOURS = (4, 8, 10, 12, 14, 16, 18, 20, 22, 0, 2)
"""The hour of the image's automatic upgrades, by the member's number. The timer adds a random delay of up to an hour.
Debian's default, 6, is left to the members of earlier releases and of a joined cluster."""


def render(spec: MemberSpec, base: bytes) -> bytes:
    """Render a member's UserData for cloud-init, as a boothook script that installs etcd and the agent.

    If the user has a document ``base``, the result is a MIME multipart document that contains both.

    Raises InvalidRequest if the settings or the user's document cannot work with cloud-init.
    """
    if spec.image:
        raise InvalidRequest(
            "EtcdImage does not work with Dialect=cloud-init: leave it empty, and set EtcdVersion"
        )
    if base and not spec.already_validated:
        dialect_checks.validate_cloud_init_document(base)

    upgrade_hour = _UPGRADE_HOURS[instance_files.get_maintenance_slot(spec) % len(_UPGRADE_HOURS)]
    script = join_lines(
        "#cloud-boothook\n#!/bin/sh",
        _READ_INSTANCE_ID,
        instance_files.render_first_boot_script(
            _build_first_boot_files(spec, base),
            ETCD_UNIT,
            "INSTANCE=$instance",
            f"sh {_UPGRADE_HOUR_SCRIPT} {upgrade_hour}",
            f"sh {_SAVE_ERRORS_SCRIPT} image",
        ),
        f"systemctl start --no-block {instance_files.AGENT_UNIT}.socket",
        f"{_RUN_BEFORE_CLOUD_FINAL} systemctl enable --now {' '.join(instance_files.ENABLED_UNITS)}",
    ).encode()

    return (
        mime.build_multipart(
            mime.wrap_as_mime_part(base),
            mime.build_mime_part("text/cloud-boothook", script),
        )
        if base
        else script
    )


def render_fetcher(url: str, sha256: str) -> bytes:
    """Render short UserData that makes cloud-init download the full UserData from ``url``.

    The download must have the hexadecimal checksum ``sha256``.

    This works because cloud-init runs a part handler while it reads the UserData, before it uses any of it
    (https://docs.cloud-init.io/en/latest/explanation/format.html).
    """
    fetch_request = json.dumps({"url": url, "sha256": sha256}, separators=(",", ":"))
    handler = mime.build_mime_part("text/part-handler", read_program("fetch_user_data.py").encode())
    return mime.build_multipart(handler, mime.build_mime_part(_FETCH_CONTENT_TYPE, fetch_request.encode()))


def _build_first_boot_files(spec: MemberSpec, base: bytes) -> dict[str, str]:
    """Return the contents of all files that the UserData writes at the instance's first boot, by path."""
    launcher_path = "/usr/local/bin/etcd" if spec.release else "/usr/bin/etcd"
    etcd_path = "/usr/lib/etcd-resize/etcd" if spec.release else f"{INSTANCE_CONFIG_DIR}/etcd"
    files = {
        f"{SYSTEMD_UNIT_DIR}/{ETCD_UNIT}.d/99-etcd-resize.conf": _render_etcd_wrapper_drop_in(
            spec, launcher_path
        ),
        **_EARLY_AGENT_DROP_INS,
        PROFILE_PATH: render_etcdctl_shell_profile(spec),
        _UPGRADE_HOUR_SCRIPT: read_program("upgrade_hour.sh"),
        _SAVE_ERRORS_SCRIPT: read_program("save_boot_errors.sh"),
        **_SAVE_ERRORS_DROP_INS,
        **instance_files.build_agent_files_with_etcd_wrapper(
            spec, ETCD_UNIT, spec.build_etcd_environment(), launcher_path, etcd_path
        ),
    }

    if spec.release:
        files |= {
            f"{SYSTEMD_UNIT_DIR}/{ETCD_UNIT}": _ETCD_UNIT_FILE,
            INSTALLER_PATH: read_program("install_etcd.py"),
            f"{INSTANCE_CONFIG_DIR}/tool.sh": read_program("tool.sh"),
        }
        install = [INSTALLER_PATH, spec.release.url, *spec.release.checksums]
    else:
        install = [
            "/bin/sh",
            "-c",
            _APT_INSTALL_COMMAND.format(wait=_APT_OPTIONS, packages=" ".join(_list_etcd_packages(base))),
        ]

    return files | {
        f"{SYSTEMD_UNIT_DIR}/{name}": text
        for name, text in instance_files.render_agent_and_etcd_install_units(spec, install).items()
    }


def _render_etcd_wrapper_drop_in(spec: MemberSpec, launcher_path: str) -> str:
    """Render the systemd drop-in that makes etcd's unit start etcd through the wrapper script ``run.sh``.

    The wrapper is bind-mounted over ``launcher_path``. The mount exists only inside this unit, so other programs
    see the real etcd at that path.
    """
    return instance_files.render_etcd_start_and_restart_drop_in(
        "User=etcd",
        # run.sh reads both files again. They are listed here for an etcd that a different ExecStart may call.
        *(f"EnvironmentFile={INSTANCE_CONFIG_DIR}/member", f"EnvironmentFile={instance_files.JOIN_FILE}"),
        f"BindReadOnlyPaths={INSTANCE_CONFIG_DIR}/run.sh:{launcher_path}",
        *([] if spec.release else [f"BindReadOnlyPaths={launcher_path}:{INSTANCE_CONFIG_DIR}/etcd"]),
        f"ExecStartPost=+/bin/sh {INSTANCE_CONFIG_DIR}/data.sh mark",
        # etcd 3.4, which Debian 12 ships, does not start on arm64 without this variable. systemd fills in the
        # value.
        "Environment=ETCD_UNSUPPORTED_ARCH=%a",
        # systemd makes etcd the owner of these folders. One of them may be a new volume, which belongs to root.
        *("StateDirectory=etcd", "StateDirectory=etcd/default", "StateDirectoryMode=0700"),
        *("[Install]", "WantedBy=multi-user.target"),  # The user's unit may lack this section.
    )


def _list_etcd_packages(base: bytes) -> Sequence[str]:
    """Return the names of Debian's etcd packages, with the versions that the user's document pins, if any."""
    pinned = re.findall(
        r"\b(etcd-(?:server|client)=[\w.+:~*-]+)",
        base_user_data.strip_comments_and_join_continued_lines(base),
    )
    return [
        next((package for package in pinned if package.startswith(name)), name)
        for name in ("etcd-server", "etcd-client")
    ]
