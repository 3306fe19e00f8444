"""Collect the input of ``state_rebuild`` from AWS and etcd, and write the rebuilt files to the bucket."""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from functools import cached_property
from typing import Any

from etcd_resize.aws import find_instances
from etcd_resize.aws.bucket.state import deserialize_member_record, serialize_member_record
from etcd_resize.aws.queries import parse_image
from etcd_resize.cloudformation.stored_settings import omit_default_properties, parse_stored_settings
from etcd_resize.errors import Refused, Retryable
from etcd_resize.instance import base_user_data
from etcd_resize.model.aws.stack_status import WayOut
from etcd_resize.model.certificates.certificate_fields import parse_certificate_serial
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.formats.serialization import from_dict, parse_json_object, to_dict
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.records import MemberRecord, State, StoredSettings, get_member_record_key
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.state import state_rebuild
from etcd_resize_cli.repair.state.cluster_connection import ClusterConnection
from etcd_resize_cli.repair.state.state_bucket import StateBucket


class StateWriter:
    """The writer of a stack's settings, state and member records."""

    def __init__(
        self, account: Account, stack: Stack, objects: StateBucket, cluster: ClusterConnection
    ) -> None:
        self._account = account
        self._stack = stack
        self._objects = objects
        self._cluster = cluster
        self._prefix = stack.state_prefix

    @cached_property
    def valid_state_version_id(self) -> str:
        """Return the S3 version ID of the newest state.json that belongs to this stack and lists any members.

        Return an empty string if there is no such version. The bucket can hold a state without members, which releases
        before 0.5 stored when they deleted a stack whose state was missing.
        """
        for version, content in self._objects.iter_json_versions(f"{self._prefix}/state.json"):
            state = from_dict(State, content, f"{self._prefix}/state.json")
            if state.members and state.stack_id == self._stack.id:
                return version.id
        return ""

    def restore_valid_state_version(self) -> None:
        """Write the last valid version of state.json again."""
        key = f"{self._prefix}/state.json"
        self._objects.write_json(key, json.loads(self._objects.read_object(key, self.valid_state_version_id)))

    def _read_settings(self) -> StoredSettings:
        key = f"{self._prefix}/settings.json"
        return from_dict(StoredSettings, parse_json_object(self._objects.read_object(key), key), key)

    def _read_member_record(self, desired: DesiredMember) -> MemberRecord:
        key = get_member_record_key(desired.identity)
        return deserialize_member_record(parse_json_object(self._objects.read_object(key), key), key)

    def rebuild_and_write_settings(self) -> None:
        """Rebuild settings.json from the stack's template and parameters, and write it to the S3 bucket."""
        properties = self._cluster.settings_properties
        described = self._account.client("ec2").describe_images(ImageIds=[properties["ImageId"]])["Images"]
        if not described:
            raise CommandError(
                f"the settings cannot be written again, because EC2 no longer shows the image"
                f" {properties['ImageId']}: restore a snapshot into a new stack"
            )

        image = parse_image(described[0])
        settings = StoredSettings(
            self._stack.id,
            omit_default_properties(properties),
            version=self._stack.outputs.get("EtcdVersion") or self._ask_members_for_version(),
            root_device=image.root_device,
            architecture=image.architecture,
            documents=self._download_base_user_data(properties["BaseUserData"]),
        )
        self._objects.write_json(f"{self._prefix}/settings.json", to_dict(settings))

    def _ask_members_for_version(self) -> str:
        """Return the version of etcd that the members run, or an empty string if they do not respond."""
        with suppress(Refused, Retryable):
            return self._cluster.connect_to_cluster().view().version
        return ""

    def _download_base_user_data(self, uri: str) -> tuple[tuple[str, str], ...]:
        """Download the user's own UserData document from S3, in the form in which settings.json stores it.

        The result is a tuple with one pair, which holds the URI and the base64-encoded content. Return an empty
        tuple if ``uri`` is not an S3 URI.
        """
        if not uri.startswith("s3://"):
            return ()
        bucket, key = parse_s3_uri(uri)
        document = base_user_data.decode_document(
            self._account.client("s3").get_object(Bucket=bucket, Key=key)["Body"].read()
        )
        return ((uri, base64.b64encode(document).decode()),)

    def rebuild_and_write_member_record(self, desired: DesiredMember) -> None:
        """Rebuild a member's record from the attributes of its EC2 instance, and write it to the S3 bucket."""
        stored_settings = self._read_settings()
        settings = parse_stored_settings(dict(stored_settings.properties), stored_settings.documents)
        record = state_rebuild.rebuild_member_record(
            desired.name, self._describe_instance(desired.instance), settings, stored_settings.version
        )
        self._objects.write_json(get_member_record_key(desired.identity), serialize_member_record(record))

    def _describe_instance(self, instance: str) -> state_rebuild.InstanceAttributes:
        ec2 = self._account.client("ec2")
        description = next(iter(find_instances(ec2, {"instance-id": [instance]})), {})
        if "RootDeviceName" not in description:  # EC2 forgets a terminated instance after about an hour
            raise CommandError(
                f"the record of the instance {instance} cannot be written again, because EC2 no longer describes it:"
                " restore a snapshot into a new stack"
            )

        def read_attribute(name: str) -> Any:
            response = ec2.describe_instance_attribute(InstanceId=instance, Attribute=name)
            return response[name[0].upper() + name[1:]].get("Value", "")

        root = description["RootDeviceName"]
        disks = {
            device["DeviceName"]: device["Ebs"]["VolumeId"]
            for device in description.get("BlockDeviceMappings", ())
            if "VolumeId" in device.get("Ebs", {})
        }
        volume = {"Size": self._stack.parameters.volume_gib}
        if root in disks:  # A terminated instance has no volumes.
            (volume,) = ec2.describe_volumes(VolumeIds=[disks[root]])["Volumes"]
        return state_rebuild.InstanceAttributes(
            image=description["ImageId"],
            type=description["InstanceType"],
            root_device=root,
            volume_gib=volume["Size"],
            http_tokens=description.get("MetadataOptions", {}).get("HttpTokens", "required"),
            user_data=read_attribute("userData"),
            protected=bool(read_attribute("disableApiTermination")),
        )

    def rebuild_and_write_state(self) -> None:
        """Rebuild state.json from the cluster's members, their records and their instances, and write it to S3."""
        view = self._cluster.connect_to_cluster().view()
        # Skip members that have not joined, because the pending rollback deletes their instances.
        is_rolling_back = self._stack.status.way_out == WayOut.CONTINUE_ROLLBACK
        desired_members = [
            desired
            for desired in self._cluster.desired_members
            if not is_rolling_back or view.find_member_by_url(desired.identity.peer_url)
        ]

        creation_settings = {
            desired: self._read_member_record(desired).settings for desired in desired_members
        }
        protected = [
            desired for desired in desired_members if self._describe_instance(desired.instance).protected
        ]
        serials = {
            desired: serial
            for desired in desired_members
            if (
                serial := parse_certificate_serial(
                    self._cluster.instance_statuses[desired.identity].certificate
                )
            )
        }

        state = state_rebuild.rebuild_state(
            self._stack.id, desired_members, creation_settings, protected, serials, view
        )
        self._objects.write_json(f"{self._prefix}/state.json", to_dict(state))
