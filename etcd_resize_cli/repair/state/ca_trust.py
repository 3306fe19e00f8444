"""Compare the stored certificate authority with the one that the members trust."""

from __future__ import annotations

from functools import cached_property

from etcd_resize.model.certificates.pem import extract_blocks
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.repair.state.cluster_connection import ClusterConnection
from etcd_resize_cli.repair.state.object_versions import find_untrusted_ca_versions
from etcd_resize_cli.repair.state.state_bucket import (
    CA_OBJECT_NAME,
    FUNCTION_CERTIFICATE_OBJECT_NAME,
    StateBucket,
)


class CaTrust:
    """The members' trust in the stored CA and in the certificate of the Lambda functions."""

    def __init__(self, stack: Stack, objects: StateBucket, cluster: ClusterConnection) -> None:
        self._stack = stack
        self._objects = objects
        self._cluster = cluster

    @property
    def has_own_ca(self) -> bool:
        """Return whether the cluster uses TLS with a CA that belongs to this stack.

        A stack that has joined an existing cluster uses the CA of that cluster instead.
        """
        parameters = self._stack.parameters
        joined = parameters.existing_tls_bucket_key and parameters.existing_endpoints
        return parameters.has_tls and not joined

    def find_untrusted_ca_version_ids(self) -> list[str]:
        """Return the S3 version IDs of the stored CA that the members do not trust.

        These are the versions that have overwritten the real CA.
        """
        key = self._objects.build_s3_key(CA_OBJECT_NAME)
        if (
            not self.has_own_ca
            or not self._objects.has_any_version(key)
            or len(self._objects.object_histories[key].versions) == 1
        ):
            return []

        certificate_versions = self._objects.iter_json_versions(
            self._objects.build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME)
        )
        signed = [
            (version.last_modified, extract_blocks(content["authority"]))
            for version, content in certificate_versions
        ]

        return [
            version.id
            for version in find_untrusted_ca_versions(
                self._objects.object_histories[key], signed, self._trusted_ca_certificates
            )
        ]

    def is_function_certificate_trusted(self) -> bool:
        """Return whether the Lambda functions have a client certificate from a CA that the members trust.

        If no member responds, an existing certificate is assumed to be trusted.
        """
        ca_pem = next(
            (
                content["authority"]
                for _, content in self._objects.iter_json_versions(
                    self._objects.build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME)
                )
            ),
            "",
        )
        return bool(ca_pem) and (
            not self._trusted_ca_certificates
            or not self._trusted_ca_certificates.isdisjoint(extract_blocks(ca_pem))
        )

    @cached_property
    def _trusted_ca_certificates(self) -> set[str]:
        """Return the CA certificates that the members trust."""
        return {
            certificate
            for status in self._cluster.instance_statuses.values()
            for certificate in extract_blocks(status.authorities)
        }

    @property
    def permanent_ca_loss_message(self) -> str:
        """Return a message for the user if the CA's private key is permanently deleted, or else an empty string.

        The message explains the consequences, and how to move to a new stack.
        """
        if not self.has_own_ca or self._objects.has_any_version(self._objects.build_s3_key(CA_OBJECT_NAME)):
            return ""
        return (
            f"{self._objects.build_s3_key(CA_OBJECT_NAME)} is deleted for good, and with it the private key of the"
            " certificate authority. The members and their clients work until their certificates expire."
            " But no member can join, and no certificate can be renewed. Replacing members does not help, because they"
            " trust no other authority. To continue, stop your applications, and run etcd-resize repair again for a"
            " snapshot with the last writes. Then"
            f" run etcd-resize restore with this snapshot and --stack {self._stack.name}-2, and move your applications"
            " there"
        )
