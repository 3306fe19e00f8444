"""Render the files and systemd units that every dialect installs, so that an instance can become a member.

systemd listens on port 2378, and starts ``agent.sh`` for each connection. ``clock.sh`` sets up time synchronization,
and then ``prepare.sh`` installs etcd. etcd starts only when the file ``join`` exists, which the join command
creates. ``data.sh`` keeps etcd from starting if its data was lost. All supported images have systemd, sh and
openssl.
"""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Mapping, Sequence

from etcd_resize.instance import base_user_data
from etcd_resize.instance.on_instance import list_agent_programs, read_program
from etcd_resize.model.etcd_options import STACK_MANAGED_VARIABLES
from etcd_resize.model.maintenance.log_keys import LOG_FOLDER
from etcd_resize.model.specs import CA_FILE, CERTIFICATE_FILE, INSTANCE_CONFIG_DIR, KEY_FILE, MemberSpec

CONFLICTING_VARIABLES = (
    *("ETCD_DISCOVERY", "ETCD_DISCOVERY_ENDPOINTS", "ETCD_DISCOVERY_FALLBACK", "ETCD_DISCOVERY_PROXY"),
    *("ETCD_DISCOVERY_SRV", "ETCD_DISCOVERY_SRV_NAME", "ETCD_DISCOVERY_TOKEN"),
    *("ETCD_CONFIG_FILE", "ETCD_FORCE_NEW_CLUSTER", "ETCD_PROXY"),
)
"""The variables that must not be set together with an initial cluster. etcd does not start with two bootstrap
methods, a configuration file overrides every variable, a forced new cluster abandons the other members, and a proxy
is not a member (https://etcd.io/docs/v3.5/op-guide/configuration/)."""
QUIET_LOG_LEVELS = ("warn", "error", "dpanic", "panic", "fatal")
"""The log levels that would hide the lines for which the agent waits. If one of them is set,
etcd logs at the level info instead."""

_CONTROL_CHARACTER_ESCAPES = {chr(code): f"\\x{code:02x}" for code in range(1, 32)}
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%", **_CONTROL_CHARACTER_ESCAPES})


def join_lines(*texts: str) -> str:
    """Join the lines into the text of a file, with a line break at the end."""
    return "\n".join([*texts, ""])


def escape_systemd_value(value: str) -> str:
    """Escape a value for use between quotes in a unit file (systemd.syntax(7)).

    The result can start neither a specifier nor a new line.
    """
    return value.translate(_ESCAPES)


def quote_systemd_command(arguments: Sequence[str]) -> str:
    """Quote the arguments for a setting like ``ExecStart=``, so that systemd expands nothing in them."""
    return " ".join(f'"{escape_systemd_value(argument).replace("$", "$$")}"' for argument in arguments)


SYSTEMD_UNIT_DIR = "/etc/systemd/system"
PROFILE_PATH = "/etc/profile.d/etcd-resize.sh"


def get_client_tls_paths(spec: MemberSpec, folder: str = INSTANCE_CONFIG_DIR) -> dict[str, str]:
    """Return the paths of the member's CA, certificate and key files, keyed by the name of etcdctl's flag.

    The result is empty without TLS. A client on the instance uses the member's own certificate. Only root and etcd
    can read the key.
    """
    files = {"cacert": CA_FILE, "cert": CERTIFICATE_FILE, "key": KEY_FILE} if spec.ca_certificate else {}
    return {name: f"{folder}/{file}" for name, file in files.items()}


def build_etcdctl_environment(spec: MemberSpec, folder: str = INSTANCE_CONFIG_DIR) -> list[str]:
    """Return the ``NAME=value`` assignments with which ``etcdctl`` connects to the instance's own member.

    The values need no quoting, because the endpoint has an IPv4 address.
    """
    flags = {"endpoints": spec.identity.client_url, **get_client_tls_paths(spec, folder)}
    return [f"ETCDCTL_{name.upper()}={value}" for name, value in flags.items()]


def render_etcdctl_shell_profile(spec: MemberSpec) -> str:
    """Render the shell profile that exports the variables for ``etcdctl``."""
    return join_lines(*(f"export {variable}" for variable in build_etcdctl_environment(spec)))


AGENT_PORT = 2378
"""The port of the agent. Only the security group of the proxy function can reach it."""
JOIN_FILE = f"{INSTANCE_CONFIG_DIR}/join"
JOIN_VARIABLES = ("ETCD_INITIAL_CLUSTER", "ETCD_INITIAL_CLUSTER_STATE")
"""The variables in ``JOIN_FILE``."""
_ALWAYS_REFUSED_OPTIONS = {"force.new.cluster": "with which etcd leaves its cluster at each start: remove it"}
"""The user's etcd options that keep an instance from joining, as patterns, each with the end of its error message."""
_NEWLY_REFUSED_OPTIONS = {
    "wal.dir": "with which etcd could start without its data: remove it, and mount one volume for all data",
    "unsafe.no.fsync": "with which etcd loses data in a power cut: remove it",
    "(experimental.)?max.learners": "with which members can disagree about who is a member: remove it",
}
"""Further options of that kind. A stack whose document was accepted before release 0.5.0 may keep them, and they
then have no effect."""
REFUSED_OPTIONS = {**_ALWAYS_REFUSED_OPTIONS, **_NEWLY_REFUSED_OPTIONS}
UNSET_VARIABLES = (
    *CONFLICTING_VARIABLES,
    "ETCD_WAL_DIR",
    "ETCD_UNSAFE_NO_FSYNC",
    "ETCD_MAX_LEARNERS",
    "ETCD_EXPERIMENTAL_MAX_LEARNERS",
)
"""The variables that are removed from etcd's environment. If the write-ahead log were elsewhere and got lost, etcd
could start a new cluster, or vote without knowing what it has agreed to. Each member uses its own learner limit
when it applies the change that adds a learner, so members with different limits would disagree
(``ValidateConfigurationChange`` in etcd's ``membership/cluster.go``)."""
_CORRUPTION_CHECK_PATTERN = "feature.gates|corrupt.check|hash.check.enabled"
"""These options count as one, because etcd 3.6 does not start with both a feature gate and one of the older
variables for corruption checks. The interval of the hash check is an option of its own."""
CHECK_DATA_COMMAND, MARK_DATA_COMMAND = (
    ("/bin/sh", f"{INSTANCE_CONFIG_DIR}/data.sh", action) for action in ("check", "mark")
)
"""The commands that root runs before and after each start of etcd."""
AGENT_UNIT = "etcd-talk"
"""The name of the agent's units. Like the following names, it has no suffix."""
PREPARE_UNIT = "etcd-prepare"
"""The name of the unit that prepares the instance for etcd."""
LIMIT_LOGS_UNIT = "etcd-limit-logs"
"""The name of the units that limit the size of the logs."""
VOLUME_UNIT = "etcd-volume"
"""The name of the unit that starts etcd when the volume with its data is mounted."""
RUNTIME_DIR = "/run/etcd-resize"
"""The agent's directory in memory, which it can write when the disk is full or read-only."""
JOURNAL_CONFIG_PATH = "/etc/systemd/journald.conf.d/00-etcd-resize.conf"
_JOURNAL_CONFIG = join_lines("[Journal]", "SystemMaxUse=500M")
"""The journal's size limit. The user's drop-ins sort later, and override it. If journald is already running when this
file is written, its default of a tenth of the disk applies until the next boot."""


def get_maintenance_slot(spec: MemberSpec) -> int:
    """Return the number from which the time of a member's operating system updates is derived.

    It is the last number in the member's name, or else in its address.
    """
    return int(re.findall(r"\d+", f"{spec.identity.address} {spec.identity.name}")[-1])


def get_etcd_flag_name(variable: str) -> str:
    """Return the name of etcd's command-line flag for an environment variable, without the leading dashes."""
    return variable.removeprefix("ETCD_").lower().replace("_", "-")


def render_etcd_start_and_restart_drop_in(*settings: str, timeout: str = "infinity") -> str:
    """Render a systemd drop-in that lets etcd start only after a join command, and restarts it on failure.

    ``settings`` are added to the service section.

    etcd must not start without ``JOIN_FILE``, because it would create a cluster of its own.

    Until the cluster knows the new member, etcd exits with status 1, after which Debian's unit would not restart it
    (``Restart=on-abnormal``). A member that was removed exits with status 0, and stays down.

    The start has no timeout, because etcd counts as started only when it has received all data. That can take
    longer than systemd's default of 90 seconds.
    """
    return join_lines(
        *("[Unit]", "StartLimitIntervalSec=0", f"ConditionPathExists={JOIN_FILE}"),
        *("[Service]", "Restart=on-failure", "RestartSec=1", f"TimeoutStartSec={timeout}", *settings),
    )


def render_etcd_environment_drop_in(environment: Mapping[str, str]) -> str:
    """Render the systemd drop-in that sets etcd's environment variables and its restart policy.

    The drop-in also runs ``data.sh`` before and after each start, so that etcd does not start if its data was lost.

    systemd applies ``UnsetEnvironment`` last, so etcd never sees the variables that are listed there.
    """
    quiet_assignments = [f"ETCD_LOG_LEVEL={level}" for level in QUIET_LOG_LEVELS]
    return render_etcd_start_and_restart_drop_in(
        *(f'Environment="{name}={escape_systemd_value(value)}"' for name, value in environment.items()),
        *(
            f"EnvironmentFile={JOIN_FILE}",
            f"UnsetEnvironment={' '.join([*CONFLICTING_VARIABLES, *quiet_assignments])}",
        ),
        *(
            f"ExecStartPre=+{CHECK_DATA_COMMAND[0]} {quote_systemd_command(CHECK_DATA_COMMAND[1:])}",
            f"ExecStartPost=+{MARK_DATA_COMMAND[0]} {quote_systemd_command(MARK_DATA_COMMAND[1:])}",
        ),
    )


def build_agent_files(
    spec: MemberSpec,
    unit: str,
    environment: Mapping[str, str],
    refused: Mapping[str, str] | None = None,
    **settings: str,
) -> dict[str, str]:
    """Return the contents of the scripts and configuration files of the instance's agent, by path.

    The agent receives the commands of the Lambda functions. The files include the script that checks the user's
    etcd options before the instance joins.

    ``unit`` is the unit that runs etcd with ``environment``. ``refused`` adds options in the format of
    ``_NEWLY_REFUSED_OPTIONS``. ``settings`` are additional variables for the scripts.
    """
    parameters = {
        variable: name for name, variable in STACK_MANAGED_VARIABLES.items() if variable in environment
    }
    stack_options = {
        get_etcd_flag_name(variable).replace("-", "."): f"which the stack sets: use its parameter {name}"
        for variable, name in parameters.items()
    }
    options = (
        _ALWAYS_REFUSED_OPTIONS if spec.lenient else {**REFUSED_OPTIONS, **stack_options, **(refused or {})}
    )

    data_dir = environment["ETCD_DATA_DIR"]
    address = spec.identity.address
    contents = {
        "member": _render_shell_variables(environment),
        "refused": "".join(f"{option} {reason}\n" for option, reason in options.items()),
        **{name: read_program(name) for name in list_agent_programs()},
        **({CA_FILE: spec.ca_certificate} if spec.ca_certificate else {}),
        "settings": _render_shell_variables(
            {
                "UNIT": unit,
                "DATA": data_dir,
                "VERSION": spec.version,
                "UPLOADS": spec.upload_url_prefix,
                "LOG_UPLOADS": _build_log_upload_url_prefix(spec),
                "ADDRESS": address,
                "TLS": "yes" if spec.ca_certificate else "no",
                "RUNTIME_DIR": RUNTIME_DIR,
                **settings,
            }
        ),
    }

    files = {f"{INSTANCE_CONFIG_DIR}/{name}": text for name, text in contents.items()}
    return {JOURNAL_CONFIG_PATH: _JOURNAL_CONFIG, **files}


def _build_log_upload_url_prefix(spec: MemberSpec) -> str:
    """Return the required prefix of every URL to which the instance uploads its log, or empty if it may not upload."""
    bucket_url = spec.upload_url_prefix.removesuffix(f"{spec.identity.cluster}/restore/")
    return bucket_url and f"{bucket_url}{LOG_FOLDER}/"


def get_overridable_variables(spec: MemberSpec) -> dict[str, str]:
    """Return the etcd environment variables that the user's own UserData may override.

    These are the variables for which the stack has no parameter.
    """
    enforced = (*STACK_MANAGED_VARIABLES.values(), "ETCD_LISTEN_METRICS_URLS")
    return {name: value for name, value in spec.settings if name not in enforced}


def build_agent_files_with_etcd_wrapper(
    spec: MemberSpec, unit: str, environment: Mapping[str, str], launcher_path: str, etcd_path: str
) -> dict[str, str]:
    """Return the agent's files and a wrapper script for etcd, as a mapping from path to content.

    The wrapper is ``run.sh``, which enforces the stack's etcd settings. Inside the unit, it is mounted over
    ``launcher_path``, the program that starts etcd. The real program is then at ``etcd_path``.
    """
    overridable = get_overridable_variables(spec)
    enforced = {name: value for name, value in environment.items() if name not in overridable}
    replaced_flags = [
        get_etcd_flag_name(name)
        for name in (*enforced, *JOIN_VARIABLES, *UNSET_VARIABLES)
        if name != "ETCD_FORCE_NEW_CLUSTER"
    ]
    wrapper_settings = {"NEVER": " ".join(UNSET_VARIABLES), "REPLACED": " ".join(replaced_flags)}

    return {
        f"{INSTANCE_CONFIG_DIR}/defaults": "".join(
            f"{_build_option_pattern(name)} {name}={value}\n" for name, value in overridable.items()
        ),
        f"{INSTANCE_CONFIG_DIR}/run.sh": read_program("run.sh"),
        **_render_start_after_mount_units(unit, environment["ETCD_DATA_DIR"]),
        **build_agent_files(
            spec,
            unit,
            enforced,
            None,
            ETCD=etcd_path,
            CALLED=launcher_path,
            NEW="" if spec.lenient else "yes",
            **wrapper_settings,
        ),
    }


def _render_start_after_mount_units(unit: str, data_dir: str) -> dict[str, str]:
    """Render the files that start etcd's ``unit`` whenever a volume with its data is mounted, by path.

    etcd's unit requires the mounts of its data directory, so that it cannot start with outdated files below a mount
    point. systemd never retries a start whose dependency has failed, so each of these mounts triggers a new one. A
    volume without a write-ahead log triggers nothing, because an operator may be about to copy the data to it. An
    etcd that a recovery has stopped stays down, because it has no ``JOIN_FILE``.
    """
    mounts = [f"{path[1:].replace('/', '-')}.mount" for path in dict.fromkeys(("/var/lib/etcd", data_dir))]
    return {
        f"{SYSTEMD_UNIT_DIR}/{VOLUME_UNIT}.service": join_lines(
            *("[Unit]", f"After={' '.join(mounts)}", f"ConditionPathExists={data_dir}/member/wal"),
            *("[Service]", "Type=oneshot", f"ExecStart=systemctl start --no-block {unit}"),
        ),
        **{
            f"{SYSTEMD_UNIT_DIR}/{mount}.d/etcd-resize.conf": join_lines(
                "[Unit]", f"Wants={VOLUME_UNIT}.service"
            )
            for mount in mounts
        },
    }


def render_first_boot_script(
    files: Mapping[str, str], unit: str, instance_marker: str, *commands: str
) -> str:
    """Render the shell code that writes ``files``, and then runs ``commands``, at an instance's first boot.

    The file ``settings`` is written last, and marks the first boot as done. If the image was made from another
    member, the code first removes that member's configuration, and moves its data aside.

    The code sets its own umask, because that of a hardened image would keep etcd's user out of the new directories.

    ``instance_marker`` is a ``NAME=value`` assignment that distinguishes this instance from the instance from which
    its image was made.
    """
    settings_path = f"{INSTANCE_CONFIG_DIR}/settings"
    writes = (render_write_file_command(path, text) for path, text in files.items() if path != settings_path)
    setup_commands = "\n".join([*writes, *commands])

    return f"""\
{base_user_data.SCRIPT_MARKER} It makes the instance ready to become a member.
umask 022
put() {{ mkdir -p "${{1%/*}}" && cat >"$1.new" && chmod "$2" "$1.new" && mv "$1.new" "$1"; }}
if ! grep -qsx "{instance_marker}" {settings_path}; then
if [ -e {INSTANCE_CONFIG_DIR} ]; then # the image was made of another member, which this instance must not start again
rm -f {JOIN_FILE}
(. {settings_path} && [ -e "$DATA/member" ] && rm -rf "$DATA.left" && mv "$DATA/member" "$DATA.left")
rm -rf {INSTANCE_CONFIG_DIR} {SYSTEMD_UNIT_DIR}/{unit}.d/97-etcd-resize.conf
fi
{setup_commands}
sync # a power cut must not leave empty files behind
{{
cat {_render_heredoc(files[settings_path])}
echo "{instance_marker}"; }} | put {settings_path} 644
systemctl daemon-reload
fi"""


def render_write_file_command(path: str, text: str) -> str:
    """Render a shell command that writes ``text`` to the file at ``path``.

    The command calls the shell function ``put``, which ``render_first_boot_script`` defines.
    """
    return f"put {path} {'755' if text.startswith('#!') else '644'} {_render_heredoc(text)}"


def _render_heredoc(text: str) -> str:
    """Render the text as a here-document in which the shell expands nothing."""
    delimiter = f"end-{hashlib.sha256(text.encode()).hexdigest()[:8]}"
    return f"<<'{delimiter}'\n{text.removesuffix(chr(10))}\n{delimiter}"


def _build_option_pattern(variable: str) -> str:
    """Return a regular expression that finds this etcd option as either a flag or an environment variable.

    The expression also matches older names of the option. The instance uses it to detect that the user has set the
    option.
    """
    name = get_etcd_flag_name(variable).removeprefix("experimental-").replace("-", ".")
    return _CORRUPTION_CHECK_PATTERN if re.search(_CORRUPTION_CHECK_PATTERN, name) else name


def _render_shell_variables(values: Mapping[str, str]) -> str:
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in values.items())


def render_agent_and_etcd_install_units(spec: MemberSpec, install_command: Sequence[str]) -> dict[str, str]:
    """Return the systemd unit files that run the agent, install etcd and limit the logs, keyed by unit name.

    ``install_command`` is the command that installs etcd.
    """
    return {
        f"{AGENT_UNIT}.socket": _render_unit(
            "Socket",
            f"ListenStream={spec.identity.address}:{AGENT_PORT}",
            "FreeBind=yes",
            "Accept=yes",
            wanted_by="sockets.target",
        ),
        f"{AGENT_UNIT}@.service": _render_unit(
            "Service",
            f"ExecStart=-/bin/sh {INSTANCE_CONFIG_DIR}/agent.sh",
            "StandardInput=socket",
            "StandardOutput=socket",
            "StandardError=journal",
        ),
        f"{PREPARE_UNIT}.service": "[Unit]\nWants=network-online.target\nAfter=network-online.target\n"
        + _render_unit(
            "Service",
            "Type=oneshot",
            f"ExecStartPre=-/bin/sh {INSTANCE_CONFIG_DIR}/clock.sh",
            f"ExecStart=/bin/sh {INSTANCE_CONFIG_DIR}/prepare.sh {quote_systemd_command(install_command)}",
            wanted_by="multi-user.target",
        ),
        f"{LIMIT_LOGS_UNIT}.service": _render_unit(
            "Service", "Type=oneshot", f"ExecStart=/bin/sh {INSTANCE_CONFIG_DIR}/limit_logs.sh"
        ),
        f"{LIMIT_LOGS_UNIT}.timer": _render_unit(
            "Timer", "OnActiveSec=5min", "OnUnitActiveSec=5min", wanted_by="timers.target"
        ),
    }


ENABLED_UNITS = (f"{AGENT_UNIT}.socket", f"{PREPARE_UNIT}.service", f"{LIMIT_LOGS_UNIT}.timer")
"""The units that are enabled and started at the first boot, in this order."""


def _render_unit(section: str, *settings: str, wanted_by: str = "") -> str:
    install = [f"[Install]\nWantedBy={wanted_by}"] if wanted_by else []
    return join_lines(f"[{section}]", *settings, *install)
