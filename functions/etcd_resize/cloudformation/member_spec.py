"""Derive the specification of a new member from the properties of ``Custom::EtcdSettings``.

This module does no I/O, so the command can use it to preview the UserData without a stack.
"""

from __future__ import annotations

from typing import Protocol

from etcd_resize.cloudformation.properties import Settings
from etcd_resize.errors import InvalidRequest
from etcd_resize.etcd import releases
from etcd_resize.etcd.options import build_option_variables, format_etcd_options
from etcd_resize.etcd.tuning import (
    build_hash_check_interval_settings,
    build_raft_log_settings,
    build_settings_for_many_clients,
)
from etcd_resize.instance import userdata
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import ADVERTISED_NAME, EtcdSource, MemberSpec
from etcd_resize.model.urls import build_metrics_url


class TrustSource(Protocol):
    """The part of a certificate authority that tells a new member which certificates to trust."""

    def get_ca_bundle(self) -> str:
        """Return the trusted CA certificates in PEM."""

    def get_peer_common_name(self) -> str:
        """Return the common name that a peer's certificate must have, or an empty string to accept any."""


def build_member_spec(
    settings: Settings, authority: TrustSource | None, identity: Identity, token: str, version: str
) -> MemberSpec:
    """Build the specification from which the UserData of a new instance is rendered.

    ``authority`` is None for a cluster without TLS. ``version`` is the etcd version of the cluster, or empty for a
    new cluster.
    """
    user_configuration = collect_user_configuration(settings)
    etcd = choose_etcd_source(settings, version or None)

    metrics = (
        (("ETCD_LISTEN_METRICS_URLS", build_metrics_url(identity.address)),) if settings.prometheus else ()
    )
    instance_type = dict(settings.instance_attributes)["InstanceType"]
    built_in = (
        *metrics,
        *releases.build_corruption_check_settings(etcd.version, user_configuration),
        *build_hash_check_interval_settings(etcd.version, user_configuration),
        *build_raft_log_settings(etcd.version, instance_type, user_configuration),
        *build_settings_for_many_clients(etcd.version, user_configuration),
    )
    # The stack's parameters take precedence over the built-in values.
    not_overridden = [(name, value) for name, value in built_in if name not in dict(settings.tuning)]

    return MemberSpec(
        identity,
        token,
        settings=(*settings.tuning, *not_overridden),
        release=etcd.release,
        image=etcd.image,
        version=etcd.version,
        ca_certificate=authority.get_ca_bundle() if authority else "",
        peer_common_name=authority.get_peer_common_name() if authority else "",
        client_cert_auth=settings.client_cert_auth,
        option_variables=build_option_variables(settings.etcd_options, etcd.version),
        advertised_name=dict(settings.launch_settings).get(ADVERTISED_NAME, ""),
    )


def collect_user_configuration(settings: Settings) -> bytes:
    """Return ``BaseUserData`` and ``EtcdOptions`` as one text, in which the user's etcd options can be searched."""
    document = userdata.decode_user_data_and_strip_comments(settings.base_user_data)
    return document + f"\netcd {format_etcd_options(settings.etcd_options)}".encode()


def predict_etcd_version(settings: Settings, cluster_version: str) -> str:
    """Return the etcd release that a new member gets, or an empty string if only its instance knows that."""
    try:
        return choose_etcd_source(settings, cluster_version or None).version
    except InvalidRequest:  # The validation of the UserData reports an etcd that cannot be installed.
        return settings.version.name


def choose_etcd_source(settings: Settings, version: str | None) -> EtcdSource:
    """Choose the etcd version that a new instance installs, and where the instance gets it from.

    An archive or container image that the user has configured takes precedence. Otherwise, the choice depends on
    the parameter EtcdVersion and on ``version``. ``version`` is the etcd version of the cluster, or None if the
    instance starts a new cluster.
    """
    if settings.release or settings.image:
        mirror_version = releases.extract_version_from_url(
            settings.release.url if settings.release else settings.image
        )
        return EtcdSource(mirror_version, settings.release, settings.image)
    user_configuration = userdata.decode_user_data_and_strip_comments(settings.base_user_data)
    install_method = userdata.RENDERERS[settings.dialect].install_method
    return releases.choose_etcd_source(
        settings.version, install_method, user_configuration, None if version is None else [version]
    )
