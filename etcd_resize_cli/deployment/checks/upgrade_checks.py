"""Choose the etcd release for an upgrade, look up its checksum, and check that the upgrade is possible."""

from __future__ import annotations

from collections.abc import Callable

from etcd_resize.etcd import published, releases
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.planning import v2_api
from etcd_resize.planning.health.assessment import assess_cluster
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.releases import get_release, is_earlier_release
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment import replacement
from etcd_resize_cli.errors import CommandError


def find_newest_patch_release(current: str) -> str:
    """Return the newest patch release of the ``current`` minor version. Raise Refused if GitHub does not respond."""
    archives = {**releases.ARCHIVE_CHECKSUMS, **published.fetch_newer_releases(current)}
    return releases.find_newer_patch_release(current, archives) or current


def choose_default_target(current: str, install_method: str, echo: Callable[[str], None]) -> str:
    """Choose the newest patch release that the members can install without a digest from the user.

    If only an unknown digest stands in the way of an upgrade, print how to supply it.
    """
    if install_method != "image":
        return find_newest_patch_release(current)
    if built_in := releases.find_newer_patch_release(current, releases.IMAGE_DIGESTS):
        return built_in

    newest = find_newest_patch_release(current)
    if newest != current:
        echo(f"etcd {newest} is a newer patch release, but {releases.describe_upgrade_with_digest(newest)}")
    return current


def check_no_custom_etcd_source(stack: Stack) -> None:
    """Raise CommandError if ``EtcdRelease`` or ``EtcdImage`` is set, because they override ``EtcdVersion``.

    The upgrade would replace all members, and the new members would run the same etcd as before.
    """
    sources = {"EtcdRelease": stack.parameters.etcd_release, "EtcdImage": stack.parameters.etcd_image}
    for name, source in sources.items():
        if source:
            raise CommandError(
                f"{name} takes precedence over EtcdVersion: run etcd-resize replace --all {name}=… with the next"
                f" release on your mirror, or first etcd-resize deploy '{name}=\"\"'"
            )


def are_all_voters_stranded(account: Account, stack: Stack) -> bool:
    """Return whether a late rollback is known to have left the stack without any of the cluster's voters.

    Without a health report, the result is False, and ``status`` advises the replacement later.
    """
    try:
        voters = assess_cluster(fetch_health_report(account, stack)).voters
    except denials.CALL_ERRORS as error:
        denials.dismiss(error)
        return False
    return any(voter.is_own for voter in voters) and not any(voter.is_wanted for voter in voters)


def check_v2_api_unused(
    account: Account, stack: Stack, target_version: str, echo: Callable[[str], None]
) -> None:
    """Raise CommandError if a member serves the v2 API, and the target version no longer has that API.

    The stack would refuse the upgrade too, but only after all members have been replaced with a newer 3.5 release.
    """
    if not v2_api.is_removed_by_upgrade(stack.get_output("EtcdVersion"), target_version):
        return
    reported_members = fetch_health_report(account, stack).members
    if serving := [member.name for member in reported_members if member.serves_v2]:
        raise CommandError(f"nothing was changed, because {v2_api.build_upgrade_error(serving)}")
    if all(member.serves_v2 is None for member in reported_members):
        echo("The stack does not report whether a member serves the v2 API, which etcd 3.6 does not have.")
    echo("If the cluster has old keys of the v2 API, the step to etcd 3.6 rolls back, and says what to do.")


def append_checksum_to_version_if_needed(
    account: Account, stack: Stack, version: str, echo: Callable[[str], None]
) -> str:
    """Return an etcd version with its checksum appended as ``#sha256=…``, if the stack needs the checksum.

    The result is the value for the parameter ``EtcdVersion``. If the checksum is needed, but neither given nor
    built in, download it from etcd's release on GitHub. A stack of an earlier release may lack a built-in checksum, so
    it gets that one, too. Raise CommandError or Refused if no checksum can be found.
    """
    name = version.lstrip("vV")
    install_method = RENDERERS[stack.parameters.dialect].install_method
    if "#" in name or not install_method:
        return version

    if install_method == "image":
        if name not in releases.IMAGE_DIGESTS:
            raise CommandError(releases.describe_upgrade_with_digest(name))
        return version

    if name in releases.ARCHIVE_CHECKSUMS:
        if not is_earlier_release(stack.release, get_release(release_files.load_template())):
            return version
        checksum = releases.ARCHIVE_CHECKSUMS[name].get(replacement.get_cpu_architecture(account, stack))
        return f"{name}#sha256={checksum}" if checksum else version

    source = f"{releases.RELEASE_URL_TEMPLATE.format(version=name)}/{releases.CHECKSUMS_FILE}"
    checksums_by_architecture = published.fetch_checksums(name)
    architecture = replacement.get_cpu_architecture(account, stack)
    if architecture not in checksums_by_architecture:
        raise CommandError(
            f"{source} has no archive for Linux on {architecture or 'the unknown architecture of the members'}:"
            f" run etcd-resize upgrade {name}#sha256=<the checksum>"
        )

    echo(f"The sha256 of etcd {name} for {architecture} is from {source}")
    return f"{name}#sha256={checksums_by_architecture[architecture]}"
