"""The files and units that every dialect puts on an instance, so that it can become a member.

systemd listens at port 2378 and starts ``talk.sh`` for each connection. ``clock.sh`` sets up the time, then
``prepare.sh`` installs etcd. etcd starts only with the file ``join``, which comes with an order. ``data.sh`` keeps it
from starting if its data was lost. All images have systemd, sh and openssl.
"""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Mapping, Sequence

from etcd_resize.instance import user_document
from etcd_resize.instance.on_instance import program
from etcd_resize.model.specs import AUTHORITY_FILE, CERTIFICATE_FILE, FOLDER, KEY_FILE, TUNING, MemberSpec

NEVER = (
    *("ETCD_DISCOVERY", "ETCD_DISCOVERY_ENDPOINTS", "ETCD_DISCOVERY_FALLBACK", "ETCD_DISCOVERY_PROXY"),
    *("ETCD_DISCOVERY_SRV", "ETCD_DISCOVERY_SRV_NAME", "ETCD_DISCOVERY_TOKEN"),
    *("ETCD_CONFIG_FILE", "ETCD_FORCE_NEW_CLUSTER", "ETCD_PROXY"),
)
"""Variables that etcd must not have beside an initial cluster. It does not start with two ways to bootstrap, a
configuration file hides every variable, a forced new cluster leaves the other members, and a proxy is not a member
(https://etcd.io/docs/v3.5/op-guide/configuration/)."""
QUIET_LEVELS = ("warn", "error", "dpanic", "panic", "fatal")
"""Log levels that hide the lines for which ``talk.sh`` and ``restore.sh`` wait. etcd logs at the level info instead."""

_CONTROLS = {chr(code): f"\\x{code:02x}" for code in range(1, 32)}
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%", **_CONTROLS})


def lines(*texts: str) -> str:
    """A file with these lines."""
    return "\n".join([*texts, ""])


def escaped(value: str) -> str:
    """The value as it stands between quotes (systemd.syntax(7)). It can start no specifier, and no line of its own."""
    return value.translate(_ESCAPES)


def command(words: Sequence[str]) -> str:
    """The words for a setting like ``ExecStart=``: each one is quoted, and systemd replaces nothing in them."""
    return " ".join(f'"{escaped(word).replace("$", "$$")}"' for word in words)


UNITS = "/etc/systemd/system"
PROFILE_PATH = "/etc/profile.d/etcd-resize.sh"


def client_files(spec: MemberSpec, folder: str = FOLDER) -> dict[str, str]:
    """With TLS, the member's own certificate for a client, by the flags of etcdctl. Only root and etcd read the key."""
    files = {"cacert": AUTHORITY_FILE, "cert": CERTIFICATE_FILE, "key": KEY_FILE} if spec.authority else {}
    return {name: f"{folder}/{file}" for name, file in files.items()}


def etcdctl(spec: MemberSpec, folder: str = FOLDER) -> list[str]:
    """The variables with which ``etcdctl`` talks to the instance's own member. Its IPv4 address needs no quotes."""
    flags = {"endpoints": spec.identity.client_url, **client_files(spec, folder)}
    return [f"ETCDCTL_{name.upper()}={value}" for name, value in flags.items()]


def profile(spec: MemberSpec) -> str:
    """A file for the shell with these variables."""
    return lines(*(f"export {variable}" for variable in etcdctl(spec)))


PORT = 2378
"""Only the security group of the function can reach this port."""
JOIN_FILE = f"{FOLDER}/join"
TOLD = ("ETCD_INITIAL_CLUSTER", "ETCD_INITIAL_CLUSTER_STATE")
"""The variables in that file."""
_ALWAYS, _NEW = (
    {"force.new.cluster": "with which etcd leaves its cluster at each start: remove it"},
    {
        "wal.dir": "with which etcd could start without its data: remove it, and mount one volume for all data",
        "unsafe.no.fsync": "with which etcd loses data in a power cut: remove it",
        "(experimental.)?max.learners": "with which members can disagree about who is a member: remove it",
    },
)
"""Options of the user that keep an instance from joining, as patterns, with the end of the sentence about them. A stack
that had the document before release 0.5.0 may keep those of ``_NEW``: they have no effect."""
UNSET = (
    *NEVER,
    "ETCD_WAL_DIR",
    "ETCD_UNSAFE_NO_FSYNC",
    "ETCD_MAX_LEARNERS",
    "ETCD_EXPERIMENTAL_MAX_LEARNERS",
)
"""With a write-ahead log elsewhere, etcd could start a new cluster after its loss, or vote without knowing what it has
agreed to. Each member uses its own limit of learners when it applies the change that adds one, so members with
different limits disagree (``ValidateConfigurationChange`` in etcd's ``membership/cluster.go``)."""
_CHECKS = "feature.gates|corrupt.check|hash.check"
"""etcd 3.6 does not start with a feature gate and one of the older variables for checks."""
CHECK, MARK = (("/bin/sh", f"{FOLDER}/data.sh", order) for order in ("check", "mark"))
"""The programs that root runs before and after each start of etcd."""
TALK, PREPARE = "etcd-talk", "etcd-prepare"
"""The names of the units, without their endings."""


def flag(variable: str) -> str:
    """The name of etcd's flag for a variable, without its dashes."""
    return variable.removeprefix("ETCD_").lower().replace("_", "-")


def drop_in(*settings: str, timeout: str = "infinity") -> str:
    """A drop-in for etcd's unit that starts etcd again after a failure, with further ``settings`` of the service.

    etcd does not start without JOIN_FILE, because it would create a cluster of its own. Until the cluster knows the new
    member, etcd exits with status 1, and Debian's unit does not restart it for that (``Restart=on-abnormal``). A member
    that was removed exits with status 0, and stays down. etcd has started when it has all data, which can take longer
    than the 90 seconds that systemd allows: so there is no limit.
    """
    return lines(
        *("[Unit]", "StartLimitIntervalSec=0", f"ConditionPathExists={JOIN_FILE}"),
        *("[Service]", "Restart=on-failure", "RestartSec=1", f"TimeoutStartSec={timeout}", *settings),
    )


def member_drop_in(environment: Mapping[str, str]) -> str:
    """The same with variables, and with ``data.sh``. systemd removes the variables that etcd must not see last."""
    quiet = [f"ETCD_LOG_LEVEL={level}" for level in QUIET_LEVELS]
    return drop_in(
        *(f'Environment="{name}={escaped(value)}"' for name, value in environment.items()),
        *(f"EnvironmentFile={JOIN_FILE}", f"UnsetEnvironment={' '.join([*NEVER, *quiet])}"),
        *(f"ExecStartPre=+{CHECK[0]} {command(CHECK[1:])}", f"ExecStartPost=+{MARK[0]} {command(MARK[1:])}"),
    )


def checked(
    spec: MemberSpec,
    unit: str,
    environment: Mapping[str, str],
    refused: Mapping[str, str] | None = None,
    **settings: str,
) -> dict[str, str]:
    """The files by their paths, with the check before the instance joins. ``unit`` runs etcd with ``environment``.

    ``refused``: further options like those of ``_NEW``. ``settings``: further variables for the programs.
    """
    parameters = {variable: name for name, variable in TUNING.items() if variable in environment}
    tuned = {
        flag(variable).replace("-", "."): f"which the stack sets: use its parameter {name}"
        for variable, name in parameters.items()
    }
    options = _ALWAYS if spec.lenient else {**_ALWAYS, **_NEW, **tuned, **(refused or {})}
    data, address = environment["ETCD_DATA_DIR"], spec.identity.address
    programs = ("talk.sh", "restore.sh", "prepare.sh", "data.sh", "clock.sh", "check.sh")
    contents = {
        "member": _variables(environment),
        "refused": "".join(f"{option} {why}\n" for option, why in options.items()),
        **{name: program(name) for name in programs},
        **({AUTHORITY_FILE: spec.authority} if spec.authority else {}),
        "settings": _variables(
            {
                "UNIT": unit,
                "DATA": data,
                "VERSION": spec.version,
                "UPLOADS": spec.uploads,
                "ADDRESS": address,
                **settings,
            }
        ),
    }
    return {f"{FOLDER}/{name}": text for name, text in contents.items()}


def defaults(spec: MemberSpec) -> dict[str, str]:
    """The variables of etcd that the user may set otherwise: the stack has no parameter for them."""
    fixed = (*TUNING.values(), "ETCD_LISTEN_METRICS_URLS")
    return {name: value for name, value in spec.settings if name not in fixed}


def guarded(
    spec: MemberSpec, unit: str, environment: Mapping[str, str], called: str, etcd: str
) -> dict[str, str]:
    """The files of ``checked``, and ``run.sh``, which has the last word about the member.

    In the unit, ``run.sh`` lies over ``called``, the program that starts etcd. The real one is ``etcd``.
    """
    weak = defaults(spec)
    fixed = {name: value for name, value in environment.items() if name not in weak}
    replaced = [flag(name) for name in (*fixed, *TOLD, *UNSET) if name != "ETCD_FORCE_NEW_CLUSTER"]
    names = {"NEVER": " ".join(UNSET), "REPLACED": " ".join(replaced)}
    return {
        f"{FOLDER}/defaults": "".join(f"{_alike(name)} {name}={value}\n" for name, value in weak.items()),
        f"{FOLDER}/run.sh": program("run.sh"),
        **checked(
            spec, unit, fixed, None, ETCD=etcd, CALLED=called, NEW="" if spec.lenient else "yes", **names
        ),
    }


def once(files: Mapping[str, str], unit: str, instance: str) -> str:
    """Lines of a script that write the files at the first boot of an instance, ``settings`` last.

    ``instance``: a variable with its value, which tells this instance from the one of which its image was made.
    """
    settings = f"{FOLDER}/settings"
    first = "\n".join(written(path, text) for path, text in files.items() if path != settings)
    return f"""\
{user_document.MARK} It makes the instance ready to become a member.
put() {{ mkdir -p "${{1%/*}}" && cat >"$1.new" && chmod "$2" "$1.new" && mv "$1.new" "$1"; }}
if ! grep -qsx "{instance}" {settings}; then
if [ -e {FOLDER} ]; then # the image was made of another member, which this instance must not start again
rm -f {JOIN_FILE}
(. {settings} && [ -e "$DATA/member" ] && rm -rf "$DATA.left" && mv "$DATA/member" "$DATA.left")
rm -rf {FOLDER} {UNITS}/{unit}.d/97-etcd-resize.conf
fi
{first}
sync # a power cut must not leave empty files behind
{{
cat {_heredoc(files[settings])}
echo "{instance}"; }} | put {settings} 644
systemctl daemon-reload
fi"""


def written(path: str, text: str) -> str:
    """The lines of such a script that write a file."""
    return f"put {path} {'755' if text.startswith('#!') else '644'} {_heredoc(text)}"


def _heredoc(text: str) -> str:
    """The text as the input of a command. The shell replaces nothing in it."""
    end = f"end-{hashlib.sha256(text.encode()).hexdigest()[:8]}"
    return f"<<'{end}'\n{text.removesuffix(chr(10))}\n{end}"


def _alike(variable: str) -> str:
    """A pattern for the user's own setting of the same, which may have an older name."""
    name = flag(variable).removeprefix("experimental-").replace("-", ".")
    return _CHECKS if re.search(_CHECKS, name) else name


def _variables(values: Mapping[str, str]) -> str:
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in values.items())


def units(spec: MemberSpec, install: Sequence[str]) -> dict[str, str]:
    """The units, by their names. ``install`` is the command that installs etcd."""
    return {
        f"{TALK}.socket": _unit(
            "Socket",
            f"ListenStream={spec.identity.address}:{PORT}",
            "FreeBind=yes",
            "Accept=yes",
            wanted_by="sockets.target",
        ),
        f"{TALK}@.service": _unit(
            "Service", f"ExecStart=-/bin/sh {FOLDER}/talk.sh", "StandardInput=socket", "StandardOutput=socket"
        ),
        f"{PREPARE}.service": "[Unit]\nWants=network-online.target\nAfter=network-online.target\n"
        + _unit(
            "Service",
            "Type=oneshot",
            f"ExecStartPre=-/bin/sh {FOLDER}/clock.sh",
            f"ExecStart=/bin/sh {FOLDER}/prepare.sh {command(install)}",
            wanted_by="multi-user.target",
        ),
    }


STARTED = (f"{TALK}.socket", f"{PREPARE}.service")
"""The units that are enabled and started at the first boot, in this order."""


def _unit(section: str, *settings: str, wanted_by: str = "") -> str:
    install = [f"[Install]\nWantedBy={wanted_by}"] if wanted_by else []
    return lines(f"[{section}]", *settings, *install)
