"""Render UserData in the dialect ``ignition``, for Flatcar and Fedora CoreOS, which run etcd in a container.

Flatcar has its own unit, ``etcd-member.service``, which runs the image in ``ETCD_IMAGE`` and passes its variables
on. Fedora CoreOS has no such unit. There, podman generates a unit with the same name from the document's Quadlet
(https://docs.podman.io/en/latest/markdown/podman-systemd.unit.5.html), which Flatcar ignores. One drop-in therefore
works for both systems. Without an image there is no Quadlet, and only Flatcar starts its built-in etcd.

Ignition runs once, at the first boot, and cannot read gzipped UserData.
"""

from __future__ import annotations

import base64
import gzip
import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import dialect_checks, instance_files
from etcd_resize.instance.instance_files import PROFILE_PATH, render_etcdctl_shell_profile
from etcd_resize.instance.on_instance import read_program
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR, MemberSpec

SPEC_VERSION = "3.3.0"
"""The version of the Ignition specification. Flatcar supports it since release 3185, and Ignition since 2.11."""

ETCD_UNIT = "etcd-member.service"
DROP_IN_NAME = "99-etcd-resize.conf"
"""In systemd, the last drop-in wins. This one must sort last, because it has the settings that the member needs."""

QUADLET_PATH = "/etc/containers/systemd/etcd-member.container"
DATA_DIR = "/var/lib/etcd"

_UNESCAPED_CHARACTERS = "/:=@,*'"
"""The characters that are not escaped in a ``data:`` URL, so that the URL stays readable."""

CONTAINER_CERTIFICATE_DIR = "/etc/ssl/certs"
"""Where ``INSTANCE_CONFIG_DIR`` is mounted in the container. Flatcar's wrapper supports no other path."""
_ETCD_LAUNCHERS = "/usr/lib/flatcar/etcd-wrapper /usr/lib/coreos/etcd-wrapper /usr/bin/podman"
_WEEKDAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")
_CONTAINER_ETCDCTL = ("podman", "exec", "--interactive", "etcd-member", "etcdctl")
_PULL_COMMAND = (
    "tool=$(command -v podman || echo docker); for pause in 5 5 5 0; do $tool pull {image} && exit; sleep $pause; done;"
    " exit 1"
)
"""The pull is retried, because docker tries only once, and the whole update fails if one instance cannot install
etcd."""


def render(spec: MemberSpec, base: bytes) -> bytes:
    """Render a member's UserData as an Ignition document that combines the user's document and the stack's.

    ``base`` is the user's document. The result is compact JSON in UTF-8.

    Raises InvalidRequest if the settings or the user's document cannot work with Ignition.
    """
    if spec.release:
        raise InvalidRequest(
            "EtcdRelease does not work with Dialect=ignition, whose etcd is a container: leave it empty, and set"
            " EtcdVersion or EtcdImage"
        )

    environment = spec.build_etcd_environment(DATA_DIR, CONTAINER_CERTIFICATE_DIR)
    for name, value in environment.items():
        # Flatcar's wrapper writes the variables into a file, one per line.
        if "\n" in value or "\r" in value:
            raise InvalidRequest(f"{name} has a line break, which Flatcar cannot pass to etcd")

    source = {"ETCD_SSL_DIR": INSTANCE_CONFIG_DIR} if spec.ca_certificate else {}
    source |= {"ETCD_IMAGE": spec.image} if spec.image else {}
    enforced = {
        name: value
        for name, value in environment.items()
        if name not in instance_files.get_overridable_variables(spec)
    }
    # podman and Flatcar's wrapper need root, whichever user the unit in BaseUserData names.
    contents = instance_files.render_etcd_environment_drop_in(enforced | source) + "User=\nGroup=\n"

    pull = _PULL_COMMAND.format(image=spec.image) if spec.image else "true"
    weekday = _WEEKDAYS[instance_files.get_maintenance_slot(spec) % len(_WEEKDAYS)]
    install = [
        "/bin/sh",
        "-c",
        f"sh {INSTANCE_CONFIG_DIR}/container.sh {weekday} && {{ {pull}; }}",
    ]
    units = instance_files.render_agent_and_etcd_install_units(spec, install)

    stack_document = {
        "ignition": {"version": SPEC_VERSION},
        "storage": _build_storage_section(spec, environment),
        "systemd": {
            "units": [
                {
                    "name": ETCD_UNIT,
                    "enabled": True,
                    "dropins": [{"name": DROP_IN_NAME, "contents": contents}],
                },
                *(
                    _build_unit_entry(name, text, enabled=name in instance_files.ENABLED_UNITS)
                    for name, text in units.items()
                ),
            ]
        },
    }

    if base and not spec.already_validated:
        dialect_checks.validate_ignition_document(base)
    merge = [
        _build_inline_merge_entry(part_text)
        for part_text in (base, _dump_compact_json(stack_document))
        if part_text
    ]
    return _dump_compact_json({"ignition": {"version": SPEC_VERSION, "config": {"merge": merge}}})


def _build_inline_merge_entry(document: bytes) -> dict[str, str]:
    """Return an entry for ``ignition.config.merge`` that embeds the document as a gzipped ``data:`` URL.

    Ignition merges the references in order, so the last one wins. With ``mtime=0``, the same document always gives
    the same bytes. Otherwise, every Update would look like a change.
    """
    packed = base64.b64encode(gzip.compress(document, mtime=0)).decode()
    return {"source": f"data:;base64,{packed}", "compression": "gzip"}


def render_fetcher(url: str, sha256: str) -> bytes:
    """Render short UserData that makes Ignition download the full document from ``url``.

    The download must have the hexadecimal checksum ``sha256``.

    Ignition keeps waiting for a server that does not respond, and stops the boot if the checksum is wrong
    (https://coreos.github.io/ignition/operator-notes/).
    """
    source = {"source": url, "verification": {"hash": f"sha256-{sha256}"}}
    return _dump_compact_json({"ignition": {"version": SPEC_VERSION, "config": {"replace": source}}})


def _build_storage_section(spec: MemberSpec, environment: Mapping[str, str]) -> dict[str, Any]:
    data_dir = environment["ETCD_DATA_DIR"]
    texts = instance_files.build_agent_files_with_etcd_wrapper(
        spec, ETCD_UNIT, environment, _ETCD_LAUNCHERS, f"{INSTANCE_CONFIG_DIR}/etcd"
    )
    texts[f"{INSTANCE_CONFIG_DIR}/container.sh"] = read_program("container.sh")
    files = [_build_file_entry(path, text) for path, text in texts.items()]

    if not spec.image:
        return {"files": [_build_file_entry(PROFILE_PATH, render_etcdctl_shell_profile(spec)), *files]}

    # Flatcar ships etcdctl, but Fedora CoreOS has only the one in the container.
    env_options = [
        f"--env={variable}"
        for variable in instance_files.build_etcdctl_environment(spec, CONTAINER_CERTIFICATE_DIR)
    ]
    command = " ".join(["sudo", *_CONTAINER_ETCDCTL[:3], *env_options, *_CONTAINER_ETCDCTL[3:]])
    alias = f"command -v etcdctl >/dev/null || alias etcdctl='{command}'\n"

    return {
        "directories": [{"path": data_dir, "mode": 0o700}],
        "files": [
            _build_file_entry(QUADLET_PATH, _render_quadlet(spec, data_dir)),
            _build_file_entry(PROFILE_PATH, render_etcdctl_shell_profile(spec) + alias),
            *files,
        ],
    }


def _build_unit_entry(name: str, text: str, *, enabled: bool) -> dict[str, Any]:
    return {"name": name, "contents": text} | ({"enabled": True} if enabled else {})


def _render_quadlet(spec: MemberSpec, data_dir: str) -> str:
    """Render the Quadlet from which podman generates etcd's unit on Fedora CoreOS."""
    return instance_files.join_lines(
        *("[Unit]", "Description=etcd", "Wants=network-online.target", "After=network-online.target", ""),
        *("[Container]", "ContainerName=etcd-member", f"Image={spec.image}"),
        *("Entrypoint=/usr/local/bin/etcd", "Network=host", "User=0"),
        # If the folder had a container label, SELinux would keep systemd from reading the join file.
        "SecurityLabelDisable=true",
        f"Volume={data_dir}:{data_dir}",
        *([f"Volume={INSTANCE_CONFIG_DIR}:{CONTAINER_CERTIFICATE_DIR}:ro"] if spec.ca_certificate else []),
        # Pass on the variables of the drop-in, which podman gets from systemd.
        "PodmanArgs=--env=ETCD_* --env=GOMEMLIMIT",
        # By default, podman passes on proxy variables, and etcd would send its peer traffic to the proxy.
        "PodmanArgs=--http-proxy=false",
        *("", "[Install]", "WantedBy=multi-user.target"),
    )


def _build_file_entry(path: str, text: str) -> dict[str, Any]:
    return {
        "path": path,
        "mode": 0o755 if text.startswith("#!") else 0o644,
        "contents": {"source": f"data:,{quote(text, safe=_UNESCAPED_CHARACTERS)}"},
    }


def _dump_compact_json(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()
