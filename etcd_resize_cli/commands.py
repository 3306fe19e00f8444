"""A function for each command. It takes the account, the stack's name and the options, and returns the exit status."""

from __future__ import annotations

import json
import re
import shlex
import sys
from argparse import Namespace
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.model.outlook import AUTO
from etcd_resize.model.plan import STATUS
from etcd_resize_cli import files
from etcd_resize_cli.access import connecting, issuing, logins
from etcd_resize_cli.cloud import lines, networks, stacks, uploading
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.reasons import is_over, last_failure
from etcd_resize_cli.cloud.stacks import (
    STUCK,
    Stack,
    at_rest,
    deletable,
    existing,
    find,
    health_report,
    invoke,
)
from etcd_resize_cli.cloud.watching import Watcher, patiently
from etcd_resize_cli.deployment import (
    documents,
    explaining,
    hcl,
    parameters,
    preflight,
    service_roles,
    upgrading,
    versions,
)
from etcd_resize_cli.deployment.changing import Changer
from etcd_resize_cli.deployment.terraform import configuration
from etcd_resize_cli.diagnosis import findings, listing, members, prefixes, situations, summary
from etcd_resize_cli.diagnosis.attempts import Attempts
from etcd_resize_cli.diagnosis.findings import Situation
from etcd_resize_cli.problem import Failed, own_options
from etcd_resize_cli.repair import copied, last_snapshot, parts, recreating, remedies, repairing, surveying
from etcd_resize_cli.repair.restoring import Recovery, confirm

HEALTHY_SECONDS = 300.0
"""How long a member may take to be healthy after its instance was restarted."""
PARAMETER = re.compile(r"[A-Z]\w+=")
OF_DELETED_STACK = copied.OF_LOST_STACK - {*networks.OF_VPC, "SnapshotCopyBucket"}
"""Parameters that have no meaning for a new stack in the same VPC."""


def status(account: Account, name: str, arguments: Namespace) -> int:
    """Say whether the cluster is fine, show its members, and say what to do next."""
    if arguments.parameters:
        changed = documents.changed(existing(account, name).parameters, ())
        print(
            json.dumps(dict(word.split("=", 1) for word in changed)) if arguments.json else "\n".join(changed)
        )
        return 0
    if arguments.by_prefix:
        prefixes.show(account, existing(account, name), as_data=arguments.json)
        return 0
    if arguments.json:
        health = situations.as_data(account, existing(account, name))
        print(json.dumps(health, indent=2))
        return 0 if summary.is_fine(health) else 1
    stack = stacks.named(account, name)
    with ThreadPoolExecutor() as pool:
        checked = pool.submit(stacks.check, account, stack)
        try:
            situation, failed = situations.of_stack(account, stack)
        finally:
            checked.result()  # this is the cause of each other error
    print(summary.headline(name, situation.report) if stack.has_cluster else f"{name} has no cluster now.")
    if change := summary.change(stack.status):
        print(change)
    if summary.has_failed(stack.status):
        print(explaining.text(failed, files.error_messages()).removesuffix(f": {STATUS}"))
    if stack.has_cluster:
        print("", *summary.table(situation.report, situation.instances), sep="\n")
        notes = summary.newest_copy(situation.report), summary.newer_etcd(situation.report)
        for text in filter(None, (*notes, summary.outdated(stack.outputs))):
            print(f"\n{text}")
    return _advise(account, name, situation, arguments)


def list_clusters(account: Account, _: str, arguments: Namespace) -> int:
    """Show the clusters of a region, or of all."""
    return 0 if listing.show(account, arguments) else 1


def note(account: Account, name: str, typed: Sequence[str], error: str) -> None:
    """Remember a command line for ``status``."""
    with suppress(Failed):  # without a region
        Attempts(connecting.folder_of(account, name)).note(typed, error)


def _advise(account: Account, name: str, situation: Situation, arguments: Namespace) -> int:
    """Say what is wrong, and the next command, unless that has not helped. Return the exit status."""
    problems = findings.findings(situation)
    for problem in problems:
        print(f"\n{problem}")
    if in_vain := Attempts(connecting.folder_of(account, name)).in_vain(problems):
        print(f"\n{in_vain}")
    elif command := findings.next_command(problems, own_options(arguments)):
        print(f"\nNext: {command}")
    return 0 if summary.is_fine(situation.report) else 1


def deploy(account: Account, name: str, arguments: Namespace) -> int:
    """Deploy the release that is installed with this command."""
    _deploy(_changer(account, name, arguments), arguments.words)
    return 0


def _deploy(changer: Changer, words: Sequence[str]) -> None:
    declared = documents.declared()
    requested = parameters.read(words, declared)
    parameters.check(requested, documents.allowed())
    changer, requested = service_roles.equip(changer, requested)

    def upload_release() -> str:
        then = "says what would change" if changer.dry_run else "creates or updates the stack"
        changer.say(f"{changer.name}: the release is uploaded, then CloudFormation {then}.")
        return uploading.upload(changer.account, files.release(), changer.say)

    if stack := changer.deploy(upload_release, requested, declared):
        changer.say(f"Clients find the cluster at {stack.output('ClientEndpoints')}")
        if older := summary.outdated(stack.outputs):
            changer.say(older)


def _changer(account: Account, name: str, arguments: Namespace) -> Changer:
    return Changer(
        account,
        name,
        _console(),
        arguments.role_arn,
        dict(arguments.tag),
        arguments.notification_arn,
        arguments.termination_protection,
        arguments.dry_run,
        arguments,
    )


def _updater(account: Account, name: str, arguments: Namespace) -> Changer:
    return service_roles.equip(_changer(account, name, arguments))[0]


def resize(account: Account, name: str, arguments: Namespace) -> int:
    """Change the size, and nothing else."""
    stack = at_rest(existing(account, name))
    before = stack.parameters["ClusterSize"]
    if arguments.size > int(before):
        _expect_healthy(account, stack)
    changer = _updater(account, name, arguments)
    plan = f"{name}: ClusterSize {before} → {arguments.size}. {summary.resized(int(before), arguments.size)}"
    changer.update(stack, {"ClusterSize": str(arguments.size)}, plan=plan)
    return 0


def _expect_healthy(account: Account, stack: Stack) -> None:
    """Raise Failed if no member can join now. The function refuses it only after new instances have booted."""
    down: list[str] = []

    def all_answer() -> bool:
        down[:] = summary.unhealthy_voters(health_report(account, stack))
        return not down

    with suppress(Failed), _console().status("checking the members"):  # the update does not need this report
        patiently(all_answer, situations.STARTING_SECONDS)
    if down:
        raise Failed(
            f"no member can join, because these are not healthy: {', '.join(down)}. Run etcd-resize status"
        )


def replace(account: Account, name: str, arguments: Namespace) -> int:
    """Replace members, and change other parameters in the same update."""
    words = [word for word in arguments.words if "=" in word]
    named = [word for word in arguments.words if "=" not in word]
    if bool(named) == arguments.all:
        raise Failed("name the members to replace, like etcd-2, or type --all")
    stack = at_rest(existing(account, name))
    replaced = members.replacement(account, stack, named)
    changer = _updater(account, name, arguments)
    who = ", ".join(named) or "all members"
    plan = f"{name}: {who} will be replaced. New instances boot and join, then the old ones leave."
    changer.update(stack, replaced, words, plan=plan)
    return 0


def upgrade(account: Account, name: str, arguments: Namespace) -> int:
    """Update the stack once for each minor version on the way."""
    stack = at_rest(existing(account, name))
    upgrading.check_source(stack)
    changer = _updater(account, name, arguments)
    current = stack.output("EtcdVersion")
    way = versions.steps(current, arguments.versions or [upgrading.newest_patch(current)])
    if not way:
        changer.say(f"{name} runs etcd {current} already.")
        return 0
    upgrading.check_v2(account, stack, way[-1], changer.say)
    way = [upgrading.pinned(account, stack, version, changer.say) for version in way]
    shown = " → ".join([current, *(version.partition("#")[0] for version in way)])
    changer.say(f"{name}: etcd {shown}. Each step replaces all members, one at a time.")
    for number, version in enumerate(way, 1):
        plan = f"Step {number} of {len(way)}: etcd {version.partition('#')[0]}"
        changed = {"EtcdVersion": version, **members.replacement(account, stack, ())}
        updated = changer.update(stack, changed, plan=plan)
        if updated is None:  # a dry run shows the first step
            break
        stack = updated
    return 0


def why(account: Account, name: str, _: Namespace) -> int:
    """Print the last failure."""
    if (stack := find(account, name)) is None:
        raise Failed(f"there is no stack {name} in {account.region}: check --stack and --region")
    client = account.client("cloudformation")
    failed = last_failure(client, name)
    if not stack.changes and not summary.has_failed(stack.status) and is_over(client, name, failed):
        print("A later change has succeeded, so this is over:")
    print(explaining.text(failed, files.error_messages()) or "Nothing has failed.")
    if not stack.was_created and (left := explaining.left_bucket(account, stack.id)):
        print(left)
    return 0


def logs(account: Account, name: str, arguments: Namespace) -> int:
    """Print the log of a function."""
    for line in lines.logged(account, existing(account, name), arguments.function, arguments.hours):
        print(line)
    return 0


def connect(account: Account, name: str, _: Namespace) -> int:
    """Print shell commands for ``eval "$(etcd-resize connect)"``."""
    print(*connecting.connect(account, existing(account, name)), sep="\n")
    return 0


def restart(account: Account, name: str, arguments: Namespace) -> int:
    """Restart the members that are down at the same time, because a quorum may need all of them.

    Then restart the others, one by one.
    """
    stack, console = existing(account, name), _console()
    document = arguments.user_data.read_bytes() if arguments.user_data else None
    instances = {member: members.instance_of(account, stack, member) for member in arguments.members}
    health = health_report(account, stack)
    if summary.has_no_access(health):  # all would count as down, and restart at the same time
        raise Failed("; ".join(health["problems"]))
    if removed := [member for member in instances if summary.has_removed(health, member)]:
        names = " ".join(removed)  # its old data could form another cluster with that of others
        raise Failed(f"{names}: no member of the cluster any more. Run etcd-resize replace {names}")
    down = [member for member in instances if not summary.is_healthy(health, member)]
    for batch in [down, *([member] for member in instances if member not in down)]:
        if not batch:
            continue
        if batch != down and not summary.may_restart(health_report(account, stack), batch[0]):
            raise Failed(
                f"without {batch[0]}, the cluster has no quorum: first restart the members that are down"
            )
        console.print(f"Restarting {', '.join(batch)}. This takes one to two minutes.")
        with console.status("restarting"), ThreadPoolExecutor(len(batch)) as pool:
            list(pool.map(lambda member: members.restart(account, instances[member], document), batch))
            _wait_until_healthy(account, stack, batch)
        console.print(f"{', '.join(batch)}: healthy.")
    return 0


def _wait_until_healthy(account: Account, stack: Stack, names: Sequence[str]) -> None:
    def healthy() -> bool:
        health = health_report(account, stack)
        return all(summary.is_healthy(health, member) for member in names)

    if not patiently(healthy, HEALTHY_SECONDS):
        raise Failed(f"{', '.join(names)}: not healthy yet. Run etcd-resize status")


def repair(account: Account, name: str, arguments: Namespace) -> int:
    """Bring back what the stack needs to go on: first say how, then ask, then do it."""
    stack = existing(account, name)
    if stack.status != STUCK:
        at_rest(stack)
    inventory = parts.inventory(account, stack)
    recreated = remedies.recreate_image_parameter(account, stack, inventory, asks=not arguments.yes)
    if missing := inventory.missing or inventory.damages:
        stack = _restore_functions(account, stack, inventory, asks=not arguments.yes)
    stored = repairing.examine(account, stack)
    # without its stored state, nothing is known of the cluster
    repairs = stored.repairs or tuple(remedies.repairs(account, stack, situations.of_cluster(account, stack)))
    repairs += tuple(remedies.retries(account, stack))
    for repair_step in repairs:
        print(f"- {repair_step.description}")
    if stored.lost:
        print(stored.lost)
    if repairs and not arguments.yes:
        confirm(name)
    for repair_step in repairs:
        repair_step.make()
    if stored.lost:
        return 1
    health, lost = health_report(account, stack), ""
    recovers = summary.needs_recovery(health)
    if recovers:
        lost = _recovery(account, stack, arguments).after_outage(health)
    _restore_stack(account, stack, lost)
    if recreated:
        remedies.resume_healing(account, stack, _console())
    has_acted = bool(missing or recreated or repairs or recovers or stack.status == STUCK)
    return _report_repair(account, stack, arguments, has_acted=has_acted)


def _report_repair(account: Account, stack: Stack, arguments: Namespace, *, has_acted: bool) -> int:
    """Print the state of the cluster after a repair, and what to do next. Return the exit status."""
    name, situation = stack.name, situations.of_cluster(account, existing(account, stack.id))
    if summary.is_fine(situation.report) and not has_acted:
        print(f"{name}: there is nothing to repair.")
    print(summary.headline(name, situation.report))
    return _advise(account, name, situation, arguments)


def _recovery(account: Account, stack: Stack, arguments: Namespace) -> Recovery:
    return Recovery(account, stack, _console(), asks=not arguments.yes, leases=arguments.leases or AUTO)


def _restore_functions(account: Account, stack: Stack, inventory: parts.Inventory, *, asks: bool) -> Stack:
    """Create deleted parts again, because the other repairs need them. Only members wait, as they need a quorum."""
    for damage in inventory.damages:
        if not damage.problem.command:
            raise Failed(str(damage.problem), "missing")
        print(f"- {damage.problem}")
    if inventory.missing:
        print(f"- create {parts.named(inventory.missing)} again")
    if asks:
        confirm(stack.name)
    for mend in filter(None, (damage.mend for damage in inventory.damages)):
        try:
            mend()
        except ClientError as error:  # a lost quorum must not wait for a DNS record
            print(error)
    if not all(part.is_member for part in inventory.missing):
        _restore_stack(account, stack, "")
    return existing(account, stack.name)


def _restore_stack(account: Account, stack: Stack, lost: str) -> None:
    """End a rollback that has failed, create the parts again that were deleted, and replace the ``lost`` members.

    ``lost``: those that a recovery could not bring back: some by name, ``all``, or none.
    """
    inventory, console = parts.inventory(account, stack), _console()
    if stack.status == STUCK:
        _continue_rollback(account, stack, recreating.skipped(account, inventory, stack))
    stack, replaced = existing(account, stack.name), dict[str, str]()
    if lost:
        console.print(f"{stack.name}: {lost} will be replaced. The cluster works meanwhile.")
        replaced = members.replacement(account, stack, [] if lost == "all" else lost.split(", "))
    recreating.recreate(account, stack, inventory.missing, console, replaced)
    if replaced and all(part.stack != stack.id for part in inventory.missing):
        Changer(account, stack.name, console, enforce_quota=False).update(stack, replaced)


def _continue_rollback(account: Account, stack: Stack, skipped: Sequence[str]) -> None:
    without = f", without what cannot go back: {', '.join(skipped)}" if skipped else ""
    print(f"The rollback of the last update continues{without}.")
    watcher = Watcher(account, stack, _console())
    skipping = {"ResourcesToSkip": skipped} if skipped else {}
    account.client("cloudformation").continue_update_rollback(StackName=stack.id, **skipping)
    if watcher.until_rest() != "UPDATE_ROLLBACK_COMPLETE":
        raise Failed(explaining.explained(account, stack.id))


def snapshot(account: Account, name: str, arguments: Namespace) -> int:
    """Take a snapshot, and print its URI."""
    stack = existing(account, name)
    if arguments.list:
        for uri, facts in members.snapshots(account, stack).items():
            print(f"{facts}  {uri}")
        return 0
    answer = invoke(account, stack, "upkeep", {"action": "snapshot"})
    print(answer.get("Snapshot") or " ".join(answer.values()))
    if arguments.check:
        _print_answer(invoke(account, stack, "check", {}))
    return 0


def user(account: Account, name: str, arguments: Namespace) -> int:
    """Add, list or remove etcd's users, or let etcd ask for them."""
    logins.run(account, existing(account, name), arguments)
    return 0


def client(account: Account, name: str, arguments: Namespace) -> int:
    """Add, list, renew or revoke the certificates of applications."""
    issuing.run(account, existing(account, name), arguments)
    return 0


def restore(account: Account, name: str, arguments: Namespace) -> int:
    """Bring an existing stack back to a snapshot, or create a new one from it."""
    if (stack := find(account, name)) and stack.was_created:
        copied.refuse_folder(arguments.snapshot, name)
        if arguments.words:
            raise Failed(
                f"the stack {name} exists, and a restore keeps its parameters: leave out {' '.join(arguments.words)},"
                f" or name a new stack, like --stack {name}-2"
            )
        recovery = _recovery(account, at_rest(existing(account, name)), arguments)
        lost = recovery.to_snapshot(arguments.snapshot, dry_run=arguments.dry_run)
        if not arguments.dry_run:
            _restore_stack(account, stack, lost)
            print(f"{name} has the data of the snapshot.")
        return 0
    changer = _changer(account, name, arguments)
    words = [*arguments.words, *([f"RestoreLeases={arguments.leases}"] if arguments.leases else [])]
    words = copied.parameters(account, arguments.snapshot, words, changer.say)
    requested = parameters.read(words, documents.declared())
    surveying.show(account, requested["RestoreFrom"], requested.get("RestoreLeases", AUTO), changer.say)
    _deploy(changer, words)
    return 0


def defragment(account: Account, name: str, _: Namespace) -> int:
    """Defragment one member after the other, the leader last."""
    _print_answer(invoke(account, existing(account, name), "upkeep", {"action": "defragment"}))
    return 0


def _print_answer(answer: Mapping[str, object]) -> None:
    print(*(f"{key}: {value}" for key, value in answer.items()), sep="\n")


def _check_deletion(stack: Stack, health: findings.Report, obstacle: str) -> None:
    """Raise Failed for a deletion that would fail halfway. The functions, which can repeat it, are gone by then."""
    if (others := summary.foreign_voters(health)) and not stack.parameters.get("ExistingEndpoints"):
        raise Failed(
            f"nothing was deleted, because {', '.join(others)} would lose the quorum: first delete the stack of these"
            " members, or run etcdctl member remove for each of them"
        )
    if obstacle:
        raise Failed(
            f"nothing was deleted, because the functions cannot take a last snapshot: {obstacle}. To delete the stack"
            " all the same, add --without-snapshot"
        )


def delete(account: Account, name: str, arguments: Namespace) -> int:
    """Delete the stack. The function takes a last snapshot."""
    stack, console = deletable(existing(account, name)), _console()
    shares = stack.parameters.get("RouteTableIds")
    bucket = stack.outputs.get("SnapshotsBucket", "with the snapshots")
    health, obstacle = last_snapshot.examine(account, stack)
    _check_deletion(stack, health, "" if arguments.without_snapshot else obstacle)

    def rehearse() -> str:
        with console.status("taking a snapshot, to see that the last one can be taken"):
            return last_snapshot.rehearse(account, stack)

    answers = bool(health.get("has_quorum")) and not obstacle
    if arguments.without_snapshot and answers and not rehearse():
        raise Failed(
            "this is for a stack that can take no snapshot, or whose deletion has failed: run etcd-resize delete"
        )
    then = (
        "stays, but it will have no last snapshot."
        if arguments.without_snapshot
        else summary.bucket_then(health)
    )
    console.print(
        (
            f"This deletes the stack {name}, its members and their data.\nThe bucket {bucket} {then}"
            if stack.was_created
            else f"This deletes what is left of {name}, whose first deploy failed."
        )
        + ("\nThe last cluster in the VPC deletes the S3 endpoint that clusters share." if shares else "")
        + (f"\n{hcl.RECREATES}" if stack.parameters.get(hcl.MANAGED_BY) else ""),
    )
    if not arguments.yes:
        confirm(name, "delete it", "nothing was deleted")
    if answers and not arguments.without_snapshot:
        _check_deletion(stack, health, rehearse())
    client = account.client("cloudformation")
    if arguments.without_snapshot:
        members.release(account.client("ec2"), members.owned_instances(account, stack))
    deleting = service_roles.for_deletion(account, stack, console)

    def try_delete(mode: str = "STANDARD") -> bool:
        watcher = Watcher(account, stack, console)
        client.delete_stack(StackName=stack.id, DeletionMode=mode, **deleting)
        return watcher.until_rest() == "DELETE_COMPLETE"

    deleted = try_delete() or (members.delete_left_over(account, stack) and try_delete())
    if not deleted and arguments.without_snapshot:
        if remaining := members.owned_instances(account, stack):
            raise Failed(f"the instances {', '.join(remaining)} still run: run this again in a minute")
        members.delete_left_over(account, stack, also_own=True)
        deleted = try_delete("FORCE_DELETE_STACK")
    if not deleted:
        raise Failed(explaining.explained(account, stack.id))
    _say_how_to_restore(account, stack, own_options(arguments))
    return 0


def _say_how_to_restore(account: Account, stack: Stack, options: str) -> None:
    """Name the newest snapshot of a deleted stack, which ``etcd-resize snapshot --list`` no longer finds."""
    with suppress(ClientError, Failed):  # the user may have no permission to list the bucket
        if uris := [*members.snapshots(account, stack)]:
            words = shlex.join([uris[-1], *documents.changed(stack.parameters, OF_DELETED_STACK)])
            command = " ".join(filter(None, ("etcd-resize", options, "restore", words)))
            print(f"This creates the cluster again from its newest snapshot:\n{command}")


def vpc(account: Account, name: str, arguments: Namespace) -> int:
    """Print parameters for ``sam deploy --parameter-overrides ClusterSize=3 $(etcd-resize vpc)``."""
    if arguments.zones:
        print(networks.zones_of_new_vpc(account, name, arguments.instance_type))
        return 0
    defaults, notes = networks.for_stack(account, name, arguments.vpc, arguments.instance_type)
    notes += preflight.warnings(account, name, defaults)
    print(*notes, sep="\n", end="\n" if notes else "", file=sys.stderr)
    defaults |= service_roles.boundary(account, name)
    print(*(f"{key}={value}" for key, value in defaults.items()))
    return 0


def terraform(account: Account, name: str, arguments: Namespace) -> int:
    """Print the configuration for ``etcd-resize terraform > etcd.tf``."""
    print(configuration(account, name, arguments.vpc, lambda text: print(text, file=sys.stderr)))
    return 0


def role(account: Account, name: str, arguments: Namespace) -> int:
    """Create or update the service role, and print the option for ``sam deploy $(etcd-resize role)``."""
    if arguments.template:
        print(files.text(service_roles.FILE), end="")
        return 0
    if arguments.delete:
        service_roles.delete(account)
        return 0
    say = partial(print, file=sys.stderr)
    arn = service_roles.create(account, arguments.words, say, dict(arguments.tag))
    for warning in preflight.warnings(account, name, {}):
        say(warning)
    print(f"--role-arn {arn.arn}")
    return 0


def user_data(_: Account, __: str, arguments: Namespace) -> int:
    """Print the UserData of an instance, as ``make user-data`` does."""
    named = [word for word in arguments.words if not PARAMETER.match(word)]
    if len(named) > 1:
        raise Failed(f"name one file, and not {' and '.join(named)}")
    words = [word for word in arguments.words if word not in named]
    print(documents.document(Path(named[0]) if named else None, words))
    return 0


def _console() -> Console:
    return Console(soft_wrap=True, markup=False, highlight=False)
