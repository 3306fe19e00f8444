"""Define the types of the custom resources, with one immutable class for the properties of each."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from etcd_resize.etcd.options import Options
from etcd_resize.model.dns import MemberNames
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.replacement import AutomaticReplacement
from etcd_resize.model.specs import EtcdVersion, ReleaseArchive

SETTINGS_RESOURCE_TYPE = "Custom::EtcdSettings"
MEMBER_RESOURCE_TYPE = "Custom::EtcdMember"
CLUSTER_RESOURCE_TYPE = "Custom::EtcdCluster"


@dataclass(frozen=True)
class TlsSettings:
    """The settings for the CAs and certificates of a cluster with TLS."""

    adopted_ca_location: str
    """The location of an existing cluster's CA as ``<bucket>/<key>``, or empty if the stack has its own CA."""
    authorities: tuple[int, ...] = (1,)
    """The numbers of the stack's CAs. The first CA signs the certificates."""
    domain: str = ""
    """The domain of the DNS names in the members' certificates, or empty if they have no such names."""
    inherited_ca_location: str = ""
    """The location of the CA that the stack imports as its own, as ``<bucket>/<key>``, or empty to create a new CA."""


@dataclass(frozen=True)
class Settings:
    """The properties of ``Custom::EtcdSettings``: all settings of a stack's cluster, except for its members."""

    cluster: str
    size: int
    endpoints: tuple[str, ...]
    """The client URLs of an existing cluster that the members join, or empty if the stack creates its own cluster."""
    tls_settings: TlsSettings | None
    """The TLS settings, or None without TLS."""
    user: str
    """The etcd user of the functions, or empty if authentication is disabled."""
    secret: str
    """The secret that holds the password of ``user``, or empty if authentication is disabled."""
    domain: str
    """The DNS domain of the members' names, or empty if the members have no DNS names."""
    dialect: str
    """The format of the UserData, such as ``cloud-init``."""
    base_user_data: bytes
    """The user's own UserData, decoded and decompressed. It is empty until it has been downloaded from
    ``base_user_data_uri``."""
    base_user_data_uri: str
    """The location of the user's own UserData, as ``s3://bucket/key``."""
    version: EtcdVersion
    """The etcd version for new members, unless ``release`` or ``image`` is set."""
    release: ReleaseArchive | None
    """The etcd archive for new members."""
    image: str
    """The etcd container image for new members."""
    tuning: tuple[tuple[str, str], ...]
    """The ``ETCD_*`` environment variables that the stack's parameters set."""
    etcd_options: Options
    """The further options of new members, from the parameter ``EtcdOptions``."""
    client_cert_auth: bool
    """Whether new members take the common name of a client's certificate as its user. It has no effect without TLS."""
    prometheus: bool
    """Whether new members expose a metrics port for Prometheus."""
    public_addresses: bool
    """Whether all members have public IP addresses."""
    instance_attributes: tuple[tuple[str, str], ...]
    """The attributes of new instances, including the values of ``image_id`` and ``volume_gib``."""
    image_id: str
    volume_gib: int
    """The size of the root volume."""
    quota: int
    """The maximum size of a member's database, in bytes."""
    restore_from: str
    """The snapshot that a new cluster starts from as ``s3://bucket/key``, or empty to start without data."""
    restore_leases: str
    """The policy for the leases in that snapshot, which is one of ``LEASE_POLICIES``."""
    copy_bucket: str
    """The bucket in another region or account to which snapshots are copied, or empty if they are not copied."""
    snapshot_key: str
    """The property ``SnapshotKeyArn``. ``ManagedStack.snapshot_key`` is the key that it stands for."""
    copy_key: str
    """The ARN of the user's KMS key for the copies, or empty for S3-managed keys."""
    protect: bool
    """Whether EC2 protects the instances of voters against being stopped or terminated."""
    stabilization_seconds: int
    """How long all members must stay healthy after a member has joined."""
    timeout: int
    """The number of seconds that new instances may take to become ready."""
    template_release: tuple[int, ...]
    """The release of the template, as a tuple of numbers."""
    launch_settings: tuple[tuple[str, str], ...]
    """The settings that are fixed when an instance is created, as short strings by property name."""
    replacement_parameters: tuple[str, ...]
    """For each member, the values of the parameters ``Members`` and ``Replace<number>``. It is empty for a template
    without ``Replacements``."""
    automatic_replacement: AutomaticReplacement
    """The replacement that the stack has requested itself."""


@dataclass(frozen=True)
class MemberProperties:
    """The properties of ``Custom::EtcdMember``, which describe a new member."""

    identity: Identity
    settings_prefix: str
    """The prefix in the bucket under which the settings of the member's stack are stored."""


@dataclass(frozen=True)
class UserDataPartProperties:
    """The properties of a ``Custom::EtcdMember`` with ``Part``, which returns a further part of the UserData.

    The part has no resource type of its own, because an older release must accept its Delete after a failed
    upgrade.
    """

    identity: Identity
    number: int
    first_part: str
    """The start of the UserData, as returned by the member's main resource."""


@dataclass(frozen=True)
class ClusterProperties:
    """The properties of ``Custom::EtcdCluster``: the desired members, in the order in which they join."""

    cluster: str
    members: tuple[DesiredMember, ...]
    digest: str
    """The hash of the stack's settings."""
    dns_names: tuple[MemberNames, ...] = ()
    """The members whose DNS records this resource publishes."""


Properties: TypeAlias = Settings | MemberProperties | UserDataPartProperties | ClusterProperties
