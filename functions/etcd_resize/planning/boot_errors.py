"""Judge and word the errors that cloud-init has recorded on instances, for a refusal and for the health report."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from etcd_resize.errors import Problem

USER_DATA_HELP = "etcd-resize help user-data"
HARMLESS_MODULES = frozenset({"locale"})
"""The modules whose errors block nothing. On Debian, ``locale`` fails even for a valid value."""
_SCRIPT_MODULE_PREFIXES = ("bootcmd", "scripts-", "scripts_")
"""How the names of the modules that run scripts begin. The spelling depends on the version of cloud-init."""


def list_blocking_errors(errors: Iterable[str]) -> list[str]:
    """Return those of an instance's ``boot_errors`` that show that its document has failed."""
    return [error for error in errors if error not in HARMLESS_MODULES]


def advise_on_boot_errors(errors_by_member: Mapping[str, Sequence[str]]) -> str:
    """Return the remedy for a failed document. It mentions exit statuses only if a script has failed."""
    has_failed_script = any(
        error.startswith(_SCRIPT_MODULE_PREFIXES) for errors in errors_by_member.values() for error in errors
    )
    goal = ", so that each script exits with 0" if has_failed_script else ""
    return f"correct BaseUserData{goal} ({USER_DATA_HELP})"


def describe_boot_errors(errors_by_member: Mapping[str, Sequence[str]]) -> str:
    """Say on which members ``BaseUserData`` has failed, and where. Members with the same errors share a clause."""
    members_by_errors: dict[str, list[str]] = {}
    for name, errors in errors_by_member.items():
        members_by_errors.setdefault(_format_errors(errors), []).append(name)

    return "; ".join(
        f"BaseUserData has failed on {', '.join(names)}, in cloud-init's {errors}"
        for errors, names in members_by_errors.items()
    )


def find_boot_warning(errors_by_member: Mapping[str, Sequence[str]]) -> Problem | None:
    """Return the warning about members that have joined despite their errors, or None if there are none.

    The warning has no command, because a replacement would run the same document, and probably fail again.
    """
    failed = {name: errors for name, errors in errors_by_member.items() if errors}
    if not failed:
        return None

    remedy = (
        f"correct the cause, and replace {', '.join(failed)}, in the same update as any change of BaseUserData"
        f" ({USER_DATA_HELP})"
    )
    return Problem("user-data", describe_boot_errors(failed), remedy)


def _format_errors(errors: Sequence[str]) -> str:
    """Format the values of ``InstanceStatus.boot_errors``, such as "bootcmd and scripts-user (script runcmd)"."""
    scripts_by_module: dict[str, list[str]] = {}
    for error in errors:
        module, _, script = error.partition("/")
        scripts = scripts_by_module.setdefault(module, [])
        if script:
            scripts.append(f"script {script}")

    return " and ".join(
        f"{module} ({', '.join(scripts)})" if scripts else module
        for module, scripts in scripts_by_module.items()
    )
