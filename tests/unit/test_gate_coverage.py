"""Fail if code stops, pauses or removes a member, or moves the leadership, without passing the gate.

The check finds each use of a call that can disrupt a member. The function that contains it must first call ``admit``,
or be listed here. A function that merely wraps such a call is listed as a disruptive call itself.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCE_FOLDERS = ("functions/etcd_resize", "etcd_resize_cli")
BEHIND_THE_GATE = (
    "functions/etcd_resize/etcd/",
    "functions/etcd_resize/handlers/etcd_proxy",
    "functions/etcd_resize/instance/",
    "functions/etcd_resize/proxy/membership",
)
"""The code that carries out a request after its sender has passed the gate."""

DISRUPTIVE_CALLS = {
    *("remove", "drain", "defragment", "move_leader"),  # etcd's API
    *("stop_instances", "reboot_instances", "terminate_instances"),  # EC2's API
    *(
        "build_stop_command",
        "build_graceful_shutdown_command",
        "build_signed_ca_bundle",
    ),  # the agent's commands
}
WRAPPERS = {
    "ec2.py": {"force_stop", "reboot"},
    "instance_power.py": {"stop_instance", "stop_and_start_instance"},
    "instances.py": {"_change_power", "_try_ec2_action", "restart", "stop"},
    "member_data.py": {"stop_etcd"},
    "procedure.py": {"_restart_instances"},
    "revival.py": {"_restart_instances"},
}
"""The functions that pass a disruptive call on, by the name of their file. Their callers are checked instead."""
EXEMPTIONS = {
    "executor.py:send_stop_command_with_new_certificate": "A confirmed recovery stops the whole cluster.",
    "old_cluster.py:stop_absent_instances": "A confirmed recovery stops the whole cluster.",
    "last_writes.py:_try_to_stop": "An accepted deletion stops the whole cluster, just before its termination.",
    "instances.py:start": "It shares its retries with the stops, but only starts instances.",
    "fencing.py:stop_abandoned_instances": "The instances belong to a cluster that a recovery has replaced.",
    "fencing.py:_stop_abandoned_instances": "The instances belong to a cluster that a recovery has replaced.",
    "cluster_repair.py:terminate_instances_and_delete_their_stacks": "They have no member, or all are deleted.",
    "executor.py:_add_learner": "An overtaken event takes back its own learner, which has no vote.",
    "healing.py:_restart_instance": "_choose_admitted_step admits the reboot before the attempt is recorded.",
}
NOT_DISRUPTIVE = {"os.remove", "super().stop", "gate.move_leader", "self._gate.move_leader"}
"""Other things of the same names. The gate's own methods call ``admit``."""


def list_top_level_units(tree: ast.Module | ast.ClassDef) -> Iterator[ast.stmt]:
    """Yield each function, method and other statement outside a function."""
    for node in tree.body:
        yield from list_top_level_units(node) if isinstance(node, ast.ClassDef) else [node]


def find_bypasses(file_name: str, source: str) -> set[str]:
    """Return the functions that use a disruptive call before any call of ``admit``, as ``file:function``."""
    disruptive, bypasses = DISRUPTIVE_CALLS.union(*WRAPPERS.values()), set()
    for unit in list_top_level_units(ast.parse(source)):
        name, admissions, uses = getattr(unit, "name", "<module>"), list[int](), list[int]()
        called = {node.func for node in ast.walk(unit) if isinstance(node, ast.Call)}
        for node in ast.walk(unit):
            word = node.attr if isinstance(node, ast.Attribute) else getattr(node, "id", "")
            # A variable or a field that is merely named like a call, such as the end of a range, does not count.
            is_use = node in called or "_" in word or (isinstance(node, ast.Attribute) and word != "stop")
            if isinstance(node, ast.Attribute) and word == "admit" and node in called:
                admissions.append(node.lineno)
            elif word in disruptive and is_use and ast.unparse(node) not in NOT_DISRUPTIVE:
                uses.append(node.lineno)  # type: ignore[attr-defined]
        is_admitted = admissions and min(admissions) < min(uses, default=0)
        if uses and not is_admitted and name not in WRAPPERS.get(file_name, ()):
            bypasses.add(f"{file_name}:{name}")
    return bypasses


def test_every_disruptive_call_follows_an_admission_by_the_gate() -> None:
    bypasses = {
        bypass
        for folder in SOURCE_FOLDERS
        for path in (ROOT / folder).rglob("*.py")
        if not path.relative_to(ROOT).as_posix().startswith(BEHIND_THE_GATE)
        for bypass in find_bypasses(path.name, path.read_text(encoding="utf-8"))
    }
    assert bypasses == EXEMPTIONS.keys(), (
        "see docs/contributing/design-gates.md#one-gate-for-disruptive-steps"
    )


@pytest.mark.parametrize(
    ("body", "is_bypass"),
    [
        ("gateway.remove(member)", True),
        ("handlers = {MoveLeader: gateway.move_leader}", True),
        ("pool.submit(instance_power.stop_and_start_instance, account, instance)", True),
        ("account.client('ec2').reboot_instances(InstanceIds=ids)", True),
        ("control.stop(instances)", True),
        ("gateway.defragment(member)\n gate.admit(step)", True),
        ("gate.admit(step)\n gateway.defragment(member)", False),
    ],
)
def test_check_notices_new_code_that_goes_around_the_gate(body: str, *, is_bypass: bool) -> None:
    assert find_bypasses("new.py", f"def act():\n {body}") == ({"new.py:act"} if is_bypass else set())
