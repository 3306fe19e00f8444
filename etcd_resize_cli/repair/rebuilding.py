"""Makes the stored state of a cluster anew, from its stack, its instances and its members. PURE."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import Settings
from etcd_resize.etcd import releases
from etcd_resize.instance import user_document
from etcd_resize.model.membership import ClusterView, DesiredMember
from etcd_resize.model.records import ManagedMember, MemberRecord, State
from etcd_resize.model.specs import ETCD_OPTIONS, OPTIONAL
from etcd_resize_cli.problem import Failed

FOREVER = 4_102_444_800.0
"""The year 2100, in seconds since the epoch. A certificate whose end is not known is revoked all the same."""


@dataclass(frozen=True)
class Instance:
    """What EC2 reports about a member's instance."""

    image: str
    type: str
    root_device: str
    volume: int
    """Size in GiB."""
    http_tokens: str
    user_data: str
    """In base64."""
    protected: bool


def record(name: str, instance: Instance, settings: Settings, version: str) -> MemberRecord:
    """The record of a member: the attributes of its instance, word for word.

    What an instance was made with is only partly known, so the rest is as in the settings of now. The release is empty.
    So the output ``Outdated`` names the member until it is replaced.
    """
    attributes = {
        "ImageId": instance.image,
        "InstanceType": instance.type,
        "VolumeSize": str(instance.volume),
    }
    answered = {
        "Name": name,
        **dict(settings.instance),
        **attributes,
        "RootDevice": instance.root_device,
        "HttpTokens": instance.http_tokens,
        "UserData": instance.user_data,
    }
    text = _plain(instance.user_data)
    tuned = {
        name: match[1]
        for name, option in ETCD_OPTIONS.items()
        if (match := re.search(rf"{option.variable}=\"?([0-9a-z]+)", text))
    }
    described = dict(settings.described)
    made_with = {
        **described,
        **{key: attributes[key] for key in attributes if key in described},
        **OPTIONAL,
        **tuned,
    }
    made_with |= {"EtcdVersion": version or releases.DISTRIBUTION, "Release": ""}
    return MemberRecord("added", "", tuple(answered.items()), tuple(made_with.items()))


def _plain(user_data: str) -> str:
    try:
        return user_document.plain(base64.b64decode(user_data)).decode(errors="replace")
    except ValueError:
        return ""


def state(
    stack_id: str,
    listed: Sequence[DesiredMember],
    made_with: Mapping[DesiredMember, tuple[tuple[str, str], ...]],
    protected: Iterable[DesiredMember],
    serials: Mapping[DesiredMember, str],
    view: ClusterView,
) -> State:
    """The state of a cluster whose last list was reached.

    ``listed``: the stack's members. ``serials``: those of the certificates that the members use. Raises Failed if a
    member of the list is not in the cluster.
    """
    if missing := [desired.name for desired in listed if view.at(desired.identity.peer_url) is None]:
        raise Failed(f"{', '.join(missing)} is not in the cluster, so its state cannot be made anew")
    held = {*protected}
    members = tuple(
        ManagedMember(
            desired,
            protected=desired in held,
            certificates=((serials[desired], FOREVER),) if desired in serials else (),
            settings=made_with[desired],
        )
        for desired in listed
    )
    return State(
        stack_id=stack_id,
        cluster_id=view.cluster_id,
        first=str(listed[0]),
        accepted=(tuple(map(str, listed)),),
        answer=tuple(response.attributes(view).items()),
        settled=True,
        members=members,
    )


def serial(certificate: str) -> str:
    """The serial of a certificate in PEM, in hexadecimal; empty if there is none.

    It is the first number in the certificate after its version (RFC 5280, 4.1).
    """
    lines = certificate.partition("-----BEGIN CERTIFICATE-----")[2].partition("-----END")[0]
    der = base64.b64decode("".join(lines.split()))
    match = re.search(rb"\xa0\x03\x02\x01\x02\x02(.)", der, re.DOTALL)
    return f"{int.from_bytes(der[match.end() : match.end() + match[1][0]], 'big'):x}" if match else ""
