"""Look up the facts that the checklist needs in addition to those of ``status``. This module only reads."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

import yaml

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud import monitoring
from etcd_resize_cli.cloud.cloudformation import releases, stacks
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.diagnosis.checklist.model import Facts
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.template_replacement import find_replacement_obstacle


def collect_facts(account: Account, stack: Stack, observe_situation: Callable[[], Situation]) -> Facts:
    """Run the checklist's own lookups while ``observe_situation`` makes those of ``status``."""
    get_alarm_actions = start_read(monitoring.fetch_alarm_actions, account, stack)
    get_protection = start_read(_fetch_termination_protection, account, stack)
    get_obstacle = start_read(_find_deployment_obstacle, account, stack)

    situation = observe_situation()
    identified = stacks.get_identified_stack(account, stack.name) or stack

    return Facts(
        replace(situation, deployment_obstacle=get_obstacle()),
        time.time(),
        alarm_actions=get_alarm_actions(),
        is_protected=get_protection(),
        is_other_release=identified.release != releases.get_release(release_files.load_template()),
        clients_have_addresses=stack.clients_have_addresses,
    )


def _fetch_termination_protection(account: Account, stack: Stack) -> bool | None:
    """Return whether the top-level stack is protected, or None if that is unknown."""
    if not stack.root_id:
        return stack.has_termination_protection

    with denials.skip_on_error("check the termination protection"):
        if root := stacks.describe_stack(account, stack.root_id):
            return root.has_termination_protection
    return None


def _find_deployment_obstacle(account: Account, stack: Stack) -> str:
    """Return why ``etcd-resize deploy`` would refuse the stack. That command repeats a lookup that fails here."""
    with denials.skip_on_error("check for resources of your own", yaml.YAMLError):
        return find_replacement_obstacle(account, stack)
    return ""
