"""The dialect ``coreos-cloudinit``: CoreOS Container Linux, whose ``etcd2.service`` runs etcd.

The user's own document is not changed here. The UserData is a script, which coreos-cloudinit runs at every boot. It
writes the drop-in that keeps etcd from starting without an order. Then ``coreos.sh`` hands the user's document to
coreos-cloudinit. The systemd of these images can be too old to put ``run.sh`` over etcd, so the member's variables are
in files: systemd prefers those to each ``Environment=``.
"""

from __future__ import annotations

import base64
import shlex

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import instance_files, user_document
from etcd_resize.instance.instance_files import JOIN_FILE, UNITS, lines, written
from etcd_resize.instance.on_instance import program
from etcd_resize.model.membership import scheme
from etcd_resize.model.specs import FOLDER, MemberSpec

UNIT = "etcd2.service"
RESTORE_PATH = f"/run/systemd/system/{UNIT}.d/99-restore.conf"
_RESTORE = lines("[Service]", "ExecStartPre=/usr/bin/rm -rf ${ETCD_DATA_DIR}/proxy")
"""It turns an old proxy into a member, because the image may have been made from one. It is deleted when etcd has
joined."""
KEPT_PATH, OWN_PATH = "/var/lib/etcd-resize/user-data", "/var/lib/etcd-resize/own-user-data"
"""The script that an instance has fetched, and the user's own document."""
LISTEN_CLIENT_URLS = "{scheme}://0.0.0.0:2379,{scheme}://0.0.0.0:4001"
"""fleet, locksmith and containers reach etcd through the loopback and the bridge, the old ones at port 4001."""
_DROP_IN = instance_files.drop_in(
    "StartLimitInterval=0",  # the old systemd of these images has this limit here
    *(f"EnvironmentFile={path}" for path in (f"{FOLDER}/member", f"{FOLDER}/own", JOIN_FILE)),
    "PermissionsStartOnly=true",  # it has no other way to let root run these two
    f"ExecStartPre={' '.join(instance_files.CHECK)}",
    f"ExecStartPost={' '.join(instance_files.MARK)}",
    timeout="0",  # it does not know "infinity"
)


def render(spec: MemberSpec, base: bytes) -> bytes:
    """The script, with the user's own ``base`` in it. Raises InvalidRequest if it cannot work."""
    if spec.release or spec.image:
        name = "EtcdRelease" if spec.release else "EtcdImage"
        raise InvalidRequest(
            f"{name} does not work with Dialect=coreos-cloudinit: leave it empty. The image's {UNIT} runs its own etcd"
        )
    if base and not spec.accepted:
        user_document.check_coreos(base)
    return lines(
        "#!/bin/bash",
        "umask 022",
        instance_files.once(_files(spec), UNIT, f"MEMBER={spec.identity.name}@{spec.identity.address}"),
        written(RESTORE_PATH, _RESTORE),
        written("/run/systemd/system/etcd-resize-restored.service", _restored(spec)),
        # in base64, because coreos-cloudinit replaces $private_ipv4 in this script, too
        f"(umask 077 && base64 -d | put {OWN_PATH} 600) <<'end-of-document'",
        f"{base64.encodebytes(base).decode()}end-of-document",
        f"exec bash {FOLDER}/coreos.sh",
    ).encode()


def fetching(url: str, sha256: str) -> bytes:
    """A short script that fetches the other one, verifies its sha256 (hexadecimal), and runs it.

    It tries for at least ten minutes. It keeps the script, because it runs at every boot, and the URL expires.
    """
    return lines(
        *("#!/bin/bash", "set -eu", "umask 077", f"document={KEPT_PATH}"),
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


def _files(spec: MemberSpec) -> dict[str, str]:
    environment = {
        **dict.fromkeys(instance_files.UNSET, ""),  # etcd ignores an empty variable
        **spec.environment("/var/lib/etcd2"),
        "ETCD_LISTEN_CLIENT_URLS": LISTEN_CLIENT_URLS.format(scheme=scheme(tls=spec.identity.tls)),
        "NO_PROXY": "*",  # etcd would send its traffic for other members to a proxy of the instance
    }
    hiding = {"config.file": "which would replace what the stack sets: remove it"}
    return {
        f"{UNITS}/{UNIT}.d/98-etcd-resize.conf": _DROP_IN,
        f"{FOLDER}/coreos.sh": program("coreos.sh"),
        instance_files.PROFILE_PATH: instance_files.profile(spec),
        **instance_files.checked(spec, UNIT, environment, refused=hiding),
        **{f"{UNITS}/{name}": text for name, text in instance_files.units(spec, ["true"]).items()},
    }


def _restored(spec: MemberSpec) -> str:
    """The unit that removes 99-restore.conf when the member is healthy. etcd goes on running."""
    options = "".join(f"--{flag} {path} " for flag, path in instance_files.client_files(spec).items())
    return lines(
        "[Service]",
        f'ExecStart=/bin/sh -c "until curl -fsm 5 -o /dev/null --noproxy {spec.identity.address} {options}'
        f'{spec.identity.client_url}/health; do sleep 1; done; rm -f {RESTORE_PATH}; systemctl daemon-reload"',
    )
