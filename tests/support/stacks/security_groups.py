"""Revoke the rules of a stack's security groups, and restore them as ``status`` advises."""

from __future__ import annotations

import re

from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell


def revoke_rules(world: World, logical_id: str, direction: str, port: int | None = None) -> None:
    """Delete the rules of one of the stack's groups through EC2, either all or those that begin at ``port``."""
    ec2, group = world.playground.client("ec2"), world.playground.get_physical_ids(world.stack)[logical_id]
    rules = ec2.describe_security_group_rules(Filters=[{"Name": "group-id", "Values": [group]}])
    rule_ids = [
        rule["SecurityGroupRuleId"]
        for rule in rules["SecurityGroupRules"]
        if rule["IsEgress"] == (direction == "egress") and port in {None, rule["FromPort"]}
    ]
    getattr(ec2, f"revoke_security_group_{direction}")(GroupId=group, SecurityGroupRuleIds=rule_ids)


def follow_advice(desk: DocShell, printed: str) -> str:
    """Run the next command in this output of ``status``, which must add rules, and return the new status."""
    advice = re.search(r"^Next: (aws ec2 authorize-security-group-.+)$", printed, re.MULTILINE)
    assert advice, printed
    desk.run_commands([advice[1]])
    return desk.run_commands(["etcd-resize status --wait 60"])
