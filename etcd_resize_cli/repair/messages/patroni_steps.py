"""Define the steps that take a Patroni cluster through a restore or repair without losing rows.

This is their only source. The command prints them, ``make patroni-steps`` copies them into the manual, and the
operator in the tests executes them sentence by sentence. This module does no I/O.

The steps rest on three facts. While Patroni is paused, any running primary takes the free lock, and the other nodes
discard their newer rows to follow it. Afterwards, the leader race ignores timelines by default. And a clean stop
writes a checkpoint, so only the output from before the stop tells which primary was active last.

The nodes reach a new stack one at a time, and their old etcd may still work. If the primary moved first, a replica
would take over there. All nodes therefore stop before they get the new settings.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from etcd_resize.model.formats.text import format_command, format_name, protect_operand

PATRONI_PAGE = "docs/incidents/patroni-recovery.md"
SAFE_ORDER_PAGE = "docs/incidents/safe-order.md"
EVIDENCE_PAGE = "docs/incidents/patroni-recovery.md#missing-or-conflicting-evidence"
SETTINGS_PAGE = "docs/guides/patroni.md#configure-patroni"
_CLUSTER_PLACEHOLDER = "<cluster>"
_ESCAPE_PATTERN = re.compile(r"\\[nrtuUx]")
"""The start of an escape. The functions send prefixes only in their escaped form, which cannot be reversed."""
_CITUS_PREFIX_PARTS = 3
"""The prefix of a Citus group consists of at least a namespace, a scope and the group's number."""

_DEFINITIONS = """\
  A node accepts writes if psql -Atc "select pg_is_in_recovery()" prints f.
  Its timeline is the greater of "Latest checkpoint's TimeLineID" and "Min recovery ending loc's timeline".
  To stop a node, stop its Patroni, then run pg_ctl stop, and wait until PostgreSQL has stopped. Its host stays on."""

_FENCE_STEPS = """\
  1. Check that you can reach every node: run pg_controldata on each, and keep the output.
     Power off each node that you cannot reach, because it could wake up as a primary.
  2. Stop each node that may be a former primary. That is a node where:
       - PostgreSQL runs without Patroni, or
       - "Database cluster state" is "in production", although another node has a higher timeline.
     If it does not stop, power it off.
  3. If you could not power off a node, stop all other nodes. If one of them accepts writes, stop it last."""

_CHOOSE_STEPS = """\
  4. Do not continue unless you can reach every node. If no node accepts writes, stop all nodes.
  5. Run pg_controldata on every node, and choose one node. The first difference decides:
       a. the highest timeline
       b. a primary, whose "Database cluster state" is neither "shut down in recovery" nor "in archive recovery"
       c. the highest "Minimum recovery ending location"
       d. the highest "Latest checkpoint location"
     Do not continue if:
       - another node accepts writes, or
       - the highest timeline has two primaries, or
       - another node's first output has a later "Time of latest checkpoint" than the chosen node has now."""

_CONNECT_ACTIONS = """\
If the stack is new, first stop all nodes. If one of them accepts writes, stop it last.
     Then give every node and patronictl the new stack's endpoints and, with TLS, new certificates."""

_LEADER_ACTIONS = """\
If the chosen node accepts writes, wait up to a minute until this command lists it as Leader:
       patronictl list <cluster>
     Unless it accepts writes and is the Leader, stop all nodes, and start Patroni on the chosen node only."""

_RESUME_STEPS = """\
  7. Resume this cluster only. Repeat the command until it succeeds:
       patronictl resume <cluster>
     If the chosen node stays a running Replica, promote it:
       patronictl failover --candidate <node> --force <cluster>
  8. When the chosen node is listed as Leader, start Patroni on the other nodes.
     If Patroni already runs on a node that is not listed, restart it."""

_STOP_STEP = """\
  6. Stop all nodes. If one of them accepts writes, stop it last. Then repeat step 5.
     Keep Patroni from starting on a node that boots."""

_START_STEPS = """\
  7. Delete Patroni's old keys in etcd, which deletes no data of PostgreSQL:
       patronictl remove <cluster>
     If it asks for the leader's name, give the one that it lists.
  8. Start Patroni on the chosen node only, and wait until this command lists it as Leader:
       patronictl list <cluster>
  9. Start Patroni on the other nodes."""

_HALT_NOTICE = f"""\
"Do not continue" applies to that cluster only. For what to do then, run:
  etcd-resize help {EVIDENCE_PAGE}"""


def describe_steps_before_pause(*, is_new_stack: bool = False) -> Iterator[str]:
    """Yield the lines with the steps that precede the recovery, for the clusters that will be paused."""
    if is_new_stack:
        yield "The pause reaches no node before it connects, so do steps 1 to 3 before the stack is created."
        yield "If its creation has already begun, do them at once."
    else:
        yield "Before you confirm, do steps 1 to 3 for each of these clusters."
    yield from _split_lines(_DEFINITIONS, _FENCE_STEPS)


def describe_steps_after_pause(prefixes: Sequence[str], *, is_new_stack: bool = False) -> Iterator[str]:
    """Yield the lines with the steps that give each paused cluster its last primary back."""
    actions = (_CONNECT_ACTIONS, _LEADER_ACTIONS) if is_new_stack else (_LEADER_ACTIONS,)
    leader_step = "  6. " + "\n     ".join(actions)

    yield "If you have skipped steps 1 to 3, do them now."
    yield "Do steps 4 to 8 for one cluster at a time. Give patronictl the configuration file of that cluster."
    yield from _insert_clusters(
        prefixes, _DEFINITIONS, _CHOOSE_STEPS, leader_step, _RESUME_STEPS, _HALT_NOTICE
    )


def describe_start_of_safe_order() -> Iterator[str]:
    """Yield the lines with the steps that precede the recovery, for the clusters that will not be paused."""
    yield "Before you go on, do steps 1 to 6 for each of these clusters."
    yield from _split_lines(_DEFINITIONS, _FENCE_STEPS, _CHOOSE_STEPS, _STOP_STEP, _HALT_NOTICE)
    yield "Even then, do not go on with etcd before you have stopped that cluster's nodes as in step 6."


def describe_end_of_safe_order(prefixes: Sequence[str], *, is_new_stack: bool = False) -> Iterator[str]:
    """Yield the lines with the steps that start the clusters that were not paused."""
    yield "Do steps 7 to 9 for one cluster at a time. Give patronictl the configuration file of that cluster."
    yield "If you have not finished steps 1 to 6 for that cluster, do them first."
    if is_new_stack:
        yield "If the stack is new, give every node and patronictl its endpoints and new certificates before step 7."
    yield from _insert_clusters(prefixes, _START_STEPS)


def _split_lines(*texts: str) -> list[str]:
    return "\n".join(texts).splitlines()


def _insert_clusters(prefixes: Sequence[str], *texts: str) -> Iterator[str]:
    """Yield the lines of the texts for these clusters.

    Several clusters keep the placeholder, so that no step can be read as a command for all of them at once.
    """
    for prefix in filter(_ESCAPE_PATTERN.search, prefixes):
        yield (
            f"  {format_name(prefix)} may have unprintable characters, which are shown as escapes. In the commands,"
            " give the scope as that cluster's configuration file has it."
        )
    if len(prefixes) == 1:
        arguments = _format_cluster_arguments(prefixes[0])
        yield from (line.replace(_CLUSTER_PLACEHOLDER, arguments) for line in _split_lines(*texts))
        return
    for prefix in prefixes:
        yield f"  For {format_name(prefix)}, replace {_CLUSTER_PLACEHOLDER} with: {_format_cluster_arguments(prefix)}"
    yield from _split_lines(*texts)


def _format_cluster_arguments(prefix: str) -> str:
    """Return the arguments of ``patronictl`` that select the cluster with this key prefix, quoted for a shell."""
    parts = prefix.strip("/").split("/")
    is_citus = len(parts) >= _CITUS_PREFIX_PARTS and parts[-1].isdecimal()
    options = ["--group", parts.pop()] if is_citus else []
    return format_command(*options, *protect_operand(parts[-1]))
