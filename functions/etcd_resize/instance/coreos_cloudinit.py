"""Render UserData in the dialect ``coreos-cloudinit``, for CoreOS Container Linux and its ``etcd2.service``.

The user's document is not changed here. The UserData is a script, which coreos-cloudinit runs at every boot. It
writes the drop-in that keeps etcd from starting without a join command. Then ``coreos.sh`` passes the user's
document to coreos-cloudinit.

The systemd of these images can be too old to mount ``run.sh`` over etcd. The member's variables are therefore in
environment files, which take precedence over every ``Environment=`` setting.
"""

from __future__ import annotations

import base64
import shlex

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import dialect_checks, instance_files
from etcd_resize.instance.instance_files import (
    JOIN_FILE,
    SYSTEMD_UNIT_DIR,
    join_lines,
    render_write_file_command,
)
from etcd_resize.instance.on_instance import read_program
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR, MemberSpec
from etcd_resize.model.urls import get_url_scheme

ETCD_UNIT = "etcd2.service"
RESTORE_DROP_IN_PATH = f"/run/systemd/system/{ETCD_UNIT}.d/99-restore.conf"
_RESTORE_DROP_IN = join_lines("[Service]", "ExecStartPre=/usr/bin/rm -rf ${ETCD_DATA_DIR}/proxy")
"""This drop-in turns a former etcd proxy into a member, because the image may have been made from a proxy. It is
deleted when etcd has joined."""
FETCHED_SCRIPT_PATH = "/var/lib/etcd-resize/user-data"
"""Where an instance keeps the script that it has fetched."""
USER_DOCUMENT_PATH = "/var/lib/etcd-resize/own-user-data"
"""Where an instance keeps the user's document."""
LISTEN_CLIENT_URLS = "{scheme}://0.0.0.0:2379,{scheme}://0.0.0.0:4001"
"""fleet, locksmith and containers reach etcd through the loopback interface and the bridge. Old clients use port
4001."""
FALLBACK_UNIT = "etcd-boot-fallback"
"""The timer and the service that start the member if the metadata service does not deliver the UserData."""
FALLBACK_DELAY_SECONDS = 60
_CLEANUP_UNIT_PATH = "/run/systemd/system/etcd-resize-restored.service"
_DROP_IN = instance_files.render_etcd_start_and_restart_drop_in(
    # The old systemd of these images expects this limit in the service section.
    "StartLimitInterval=0",
    *(
        f"EnvironmentFile={path}"
        for path in (f"{INSTANCE_CONFIG_DIR}/member", f"{INSTANCE_CONFIG_DIR}/own", JOIN_FILE)
    ),
    # The old systemd has no other way to run the next two commands as root.
    "PermissionsStartOnly=true",
    f"ExecStartPre={' '.join(instance_files.CHECK_DATA_COMMAND)}",
    f"ExecStartPost={' '.join(instance_files.MARK_DATA_COMMAND)}",
    timeout="0",  # The old systemd does not understand "infinity".
)


def render(spec: MemberSpec, base: bytes) -> bytes:
    """Render a member's UserData for coreos-cloudinit, as a boot script that embeds the user's document ``base``.

    Raises InvalidRequest if the settings or the user's document cannot work with coreos-cloudinit.
    """
    if spec.release or spec.image:
        name = "EtcdRelease" if spec.release else "EtcdImage"
        raise InvalidRequest(
            f"{name} does not work with Dialect=coreos-cloudinit: leave it empty."
            f" The image's {ETCD_UNIT} runs its own etcd"
        )
    if base and not spec.already_validated:
        dialect_checks.validate_coreos_cloud_config(base)

    return join_lines(
        "#!/bin/bash",
        instance_files.render_first_boot_script(
            _build_first_boot_files(spec), ETCD_UNIT, f"MEMBER={spec.identity.name}@{spec.identity.address}"
        ),
        render_write_file_command(RESTORE_DROP_IN_PATH, _RESTORE_DROP_IN),
        render_write_file_command(_CLEANUP_UNIT_PATH, _render_drop_in_cleanup_unit(spec)),
        # The document is in base64, because coreos-cloudinit would also replace $private_ipv4 in this script.
        f"(umask 077 && base64 -d | put {USER_DOCUMENT_PATH} 600) <<'end-of-document'",
        f"{base64.encodebytes(base).decode()}end-of-document",
        f"systemctl enable --no-reload {FALLBACK_UNIT}.timer",
        f"exec bash {INSTANCE_CONFIG_DIR}/coreos.sh",
    ).encode()


def render_fetcher(url: str, sha256: str) -> bytes:
    """Render a short UserData script that downloads the full script from ``url``, verifies it, and runs it.

    ``sha256`` is the hexadecimal checksum of the full script.

    The download is retried for at least ten minutes. The fetched script is kept on disk, because it runs at every
    boot and the URL expires.
    """
    return join_lines(
        *("#!/bin/bash", "set -eu", "umask 077", f"document={FETCHED_SCRIPT_PATH}"),
        f'right() {{ echo "{sha256}  $document" | sha256sum --check --status -; }}',
        'if ! [ -e "$document" ] || ! right; then',
        '  mkdir -p "${document%/*}"; tries=120',
        f'  until curl -fsSLm 60 -o "$document" {shlex.quote(url)}; do',
        '    tries=$((tries - 1)); [ "$tries" -gt 0 ] || exit 1; sleep 5',
        "  done",
        '  right || { echo "what was fetched has another sha256" >&2; exit 1; }',
        "fi",
        'exec bash "$document"',
    ).encode()


def _build_first_boot_files(spec: MemberSpec) -> dict[str, str]:
    """Return the contents of all files that the UserData writes at the instance's first boot, by path."""
    environment = {
        **dict.fromkeys(instance_files.UNSET_VARIABLES, ""),  # etcd ignores an empty variable.
        **spec.build_etcd_environment("/var/lib/etcd2"),
        "ETCD_LISTEN_CLIENT_URLS": LISTEN_CLIENT_URLS.format(scheme=get_url_scheme(tls=spec.identity.tls)),
        # Otherwise, etcd would send its peer traffic to the instance's HTTP proxy.
        "NO_PROXY": "*",
    }
    refused_options = {"config.file": "which would replace what the stack sets: remove it"}

    return {
        f"{SYSTEMD_UNIT_DIR}/{ETCD_UNIT}.d/98-etcd-resize.conf": _DROP_IN,
        f"{INSTANCE_CONFIG_DIR}/coreos.sh": read_program("coreos.sh"),
        instance_files.PROFILE_PATH: instance_files.render_etcdctl_shell_profile(spec),
        **instance_files.build_agent_files(spec, ETCD_UNIT, environment, refused=refused_options),
        **_render_fallback_units(spec),
        **{
            f"{SYSTEMD_UNIT_DIR}/{name}": text
            for name, text in instance_files.render_agent_and_etcd_install_units(spec, ["true"]).items()
        },
    }


def _render_fallback_units(spec: MemberSpec) -> dict[str, str]:
    """Render the units that run ``coreos.sh`` after a boot without the UserData, by path.

    Enabling etcd's own unit would start it before the user's document has been applied.
    """
    return {
        f"{SYSTEMD_UNIT_DIR}/{FALLBACK_UNIT}.timer": join_lines(
            *("[Timer]", f"OnActiveSec={FALLBACK_DELAY_SECONDS}", "AccuracySec=1"),
            *("[Install]", "WantedBy=timers.target"),
        ),
        f"{SYSTEMD_UNIT_DIR}/{FALLBACK_UNIT}.service": join_lines(
            *("[Unit]", "Wants=network-online.target", "After=network-online.target"),
            # The UserData writes this file at every boot.
            f"ConditionPathExists=!{_CLEANUP_UNIT_PATH}",
            "[Service]",
            # An instance that was launched from an image of this one has another address, and is not the member.
            f'ExecStartPre=/bin/sh -c "ip -o address | grep -qwF {spec.identity.address}"',
            f"ExecStart=/bin/bash {INSTANCE_CONFIG_DIR}/coreos.sh",
        ),
    }


def _render_drop_in_cleanup_unit(spec: MemberSpec) -> str:
    """Render a systemd unit that waits until the member is healthy, and then deletes a temporary etcd drop-in.

    The drop-in is ``99-restore.conf``, which turns a former etcd proxy into a member. etcd is not restarted.
    """
    options = "".join(f"--{flag} {path} " for flag, path in instance_files.get_client_tls_paths(spec).items())
    return join_lines(
        "[Service]",
        f'ExecStart=/bin/sh -c "until curl -fsm 5 -o /dev/null --noproxy {spec.identity.address} {options}'
        f'{spec.identity.client_url}/health; do sleep 1; done; rm -f {RESTORE_DROP_IN_PATH}; systemctl daemon-reload"',
    )
