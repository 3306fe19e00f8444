"""Rebuild the stored state of a cluster from its stack, instances and members. This module does no I/O."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.properties import Settings
from etcd_resize.etcd import releases
from etcd_resize.instance import base_user_data
from etcd_resize.model.etcd_options import ETCD_OPTIONS, OPTIONAL_OPTION_DEFAULTS
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.records import ManagedMember, MemberRecord, State
from etcd_resize.model.specs import ADVERTISED_NAME
from etcd_resize_cli.errors import CommandError

UNKNOWN_EXPIRY_TIMESTAMP = 4_102_444_800.0
"""The year 2100, in seconds since the epoch. A certificate with an unknown expiry gets this one, so it is still
revoked."""


@dataclass(frozen=True)
class InstanceAttributes:
    """The attributes that EC2 reports for a member's instance."""

    image: str
    type: str
    root_device: str
    volume_gib: int
    """The size of the root volume in GiB."""
    http_tokens: str
    user_data: str
    """The UserData, encoded in base64."""
    protected: bool


def rebuild_member_record(
    name: str, instance: InstanceAttributes, settings: Settings, version: str
) -> MemberRecord:
    """Rebuild the record that the stack's bucket holds for a member, from the attributes of its EC2 instance.

    The settings with which the instance was created are only partly known, so the current settings fill the gaps.
    The release and the advertised name are left empty, so that the output ``Outdated`` lists the member until it is
    replaced.
    """
    attributes = {
        "ImageId": instance.image,
        "InstanceType": instance.type,
        "VolumeSize": str(instance.volume_gib),
    }
    response_data = {
        "Name": name,
        **dict(settings.instance_attributes),
        **attributes,
        "RootDevice": instance.root_device,
        "HttpTokens": instance.http_tokens,
        "UserData": instance.user_data,
    }

    text = _decode_user_data(instance.user_data)
    etcd_options = {
        name: match[1]
        for name, option in ETCD_OPTIONS.items()
        if (match := re.search(rf"{option.variable}=\"?([0-9a-z]+)", text))
    }

    current_settings = dict(settings.launch_settings)
    creation_settings = {
        **current_settings,
        **{key: attributes[key] for key in attributes if key in current_settings},
        **OPTIONAL_OPTION_DEFAULTS,
        **etcd_options,
    }
    creation_settings |= {"EtcdVersion": version or releases.DISTRIBUTION, "Release": "", ADVERTISED_NAME: ""}

    return MemberRecord("added", "", tuple(response_data.items()), tuple(creation_settings.items()))


def _decode_user_data(user_data: str) -> str:
    """Decode base64 UserData into text, or return an empty string if it is invalid."""
    try:
        return base_user_data.decode_document(base64.b64decode(user_data)).decode(errors="replace")
    except ValueError:
        return ""


def rebuild_state(
    stack_id: str,
    desired_members: Sequence[DesiredMember],
    creation_settings: Mapping[DesiredMember, tuple[tuple[str, str], ...]],
    protected: Iterable[DesiredMember],
    serials: Mapping[DesiredMember, str],
    view: ClusterView,
) -> State:
    """Rebuild the content of state.json for a running cluster that has all of the stack's desired members.

    ``creation_settings`` holds the settings with which each member was created, and ``serials`` the serial numbers
    of the members' certificates. Raise CommandError if a desired member is not in the cluster.
    """
    if missing := [
        desired.name
        for desired in desired_members
        if view.find_member_by_url(desired.identity.peer_url) is None
    ]:
        raise CommandError(f"{', '.join(missing)} is not in the cluster, so its state cannot be rebuilt")

    protected_members = set(protected)
    members = tuple(
        ManagedMember(
            desired,
            protected=desired in protected_members,
            certificates=((serials[desired], UNKNOWN_EXPIRY_TIMESTAMP),) if desired in serials else (),
            settings=creation_settings[desired],
        )
        for desired in desired_members
    )

    return State(
        stack_id=stack_id,
        cluster_id=view.cluster_id,
        bootstrap_member=str(desired_members[0]),
        reconciled_member_lists=(tuple(map(str, desired_members)),),
        response=tuple(response.build_cluster_attributes(view).items()),
        settled=True,
        members=members,
    )
