"""Brings back what a stack needs to go on. Each repair is found first, then told, then made.

Today, these are the objects of the stored state in the bucket. The functions can neither delete an object nor read an
old version, so all this uses the permissions of the user.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from etcd_resize.aws import instances_with
from etcd_resize.aws.apis import KEY_OF_SECRET, password_in, resources_of
from etcd_resize.aws.bucket import record_key
from etcd_resize.aws.ec2 import image_of
from etcd_resize.cloudformation.request import settings_of
from etcd_resize.instance import user_document
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import Credentials, DesiredMember, User
from etcd_resize.model.records import RENEW, KeptSettings, State
from etcd_resize.model.serialization import from_dict, parse_json_object, to_dict
from etcd_resize.model.specs import InstanceStatus
from etcd_resize.planning.rules import snapshot_source
from etcd_resize.services import Gateway, Members
from etcd_resize_cli.access import bundles, connecting
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.events import STACK
from etcd_resize_cli.cloud.stacks import STUCK, Stack, invoke, named, processed_template
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import rebuilding
from etcd_resize_cli.repair.histories import History, Version, histories, wrong_authorities
from etcd_resize_cli.templates import Template

AUTHORITY, FUNCTION = "pki/authority", "pki/function"
AT_ONCE = 1000
"""How many objects one request of S3 can delete."""


@dataclass(frozen=True)
class Repair:
    """One repair."""

    description: str
    """Shown to the user, who confirms all repairs before the first one is made."""
    make: Callable[[], object]


@dataclass(frozen=True)
class Findings:
    """What is wrong with the stored state."""

    repairs: tuple[Repair, ...]
    """They are made in this order."""
    lost: str = ""
    """What no repair can restore, and what to do; empty for nothing."""


def examine(account: Account, stack: Stack) -> Findings:
    """What is to be repaired. Nothing is changed yet."""
    stored = StoredState(account, stack)
    return Findings(tuple(stored.repairs()), stored.lost)


def members_of(account: Account, stack: Stack) -> Members:
    """The members of a stack, through its function inside the VPC."""
    return Members(lambda event, _: invoke(account, stack, "inside", to_dict(event)), time)


class StoredState:
    """The stored state of a stack's cluster: the objects in the bucket that its functions have written."""

    def __init__(self, account: Account, stack: Stack) -> None:
        self._account, self._stack = account, stack
        self._s3, self._bucket = account.client("s3"), stack.output("SnapshotsBucket")
        self._prefix = stack.prefix

    def repairs(self) -> Iterator[Repair]:
        """What is missing or wrong."""
        if deleted := [
            history
            for history in self._histories.values()
            if history.can_be_undeleted and self._counts(history)
        ]:
            yield Repair(
                f"undelete {_counted(deleted, self._stack.cluster)}", lambda: self._undelete(deleted)
            )
        if untrusted := self._wrong_authorities():
            key = self._key(AUTHORITY)
            newer = [*untrusted, *self._histories[key].markers]  # one may be below the wrong version
            action = f"delete {len(untrusted)} newer version of {key}, which no member trusts"
            yield Repair(action, lambda: self._delete((key, version) for version in newer))
        if self.lost:
            yield Repair("take a snapshot, for a new stack", self._take_snapshot)
        # without their certificate, no function can ask the members
        if not self.lost or self._restorable(self._key(FUNCTION)):
            yield from self._rebuilt()
        if self._is_tls and not self.lost and not self._is_accepted():
            renew = partial(invoke, self._account, self._stack, "resize", RENEW)
            yield Repair("renew the certificates of the functions and of the clients", renew)

    def _rebuilt(self) -> Iterator[Repair]:
        """The objects of which there is no right version."""
        settings, state = f"{self._prefix}/settings.json", f"{self._prefix}/state.json"
        if not self._restorable(settings):
            yield Repair(f"write {settings} again, from the parameters of the stack", self._rebuild_settings)
        for listed in self._listed:
            if not self._restorable(record_key(listed.identity)):
                action = f"write {record_key(listed.identity)} again, from the instance {listed.instance}"
                yield Repair(action, partial(self._rebuild_record, listed))
        if not self._right_state:
            yield Repair(f"write {state} again, from the members and their instances", self._rebuild_state)
        elif self._right_state != self._newest(state):
            action = f"write an older version of {state} again, because the newest one has no members"
            yield Repair(action, self._restore_state)

    # --- the objects ---

    def _key(self, name: str) -> str:
        return f"{self._stack.cluster}/{name}"

    @cached_property
    def _histories(self) -> Mapping[str, History]:
        pages = self._s3.get_paginator("list_object_versions")
        return histories(pages.paginate(Bucket=self._bucket, Prefix=f"{self._stack.cluster}/"))

    def _counts(self, history: History) -> bool:
        """Tell whether a deleted object should be undeleted.

        The objects in ``restore/`` are temporary, so they never are. Snapshots expire, too, so they are undeleted only
        if somebody has deleted all of them.
        """
        if history.key.startswith(self._key("restore/")):
            return False
        snapshots = self._key("snapshots/")
        if not history.key.startswith(snapshots):
            return True
        has_snapshots = any(
            history.key.startswith(snapshots) and not history.deleted for history in self._histories.values()
        )
        days = float(self._stack.parameters.get("SnapshotRetentionDays", 0))
        expires = history.key.startswith(f"{snapshots}2")  # the last one of a stack does not
        return not has_snapshots and not (
            expires and time.time() - history.versions[0].at.timestamp() > days * 86400
        )

    def _restorable(self, key: str) -> bool:
        """Whether the bucket has the object, or gets it back when it is undeleted."""
        return key in self._histories and bool(self._histories[key].versions)

    def _newest(self, key: str) -> str:
        return self._histories[key].versions[0].id

    def _read(self, key: str, version: str = "") -> bytes:
        answer = self._s3.get_object(Bucket=self._bucket, Key=key, VersionId=version or self._newest(key))
        return bytes(answer["Body"].read())

    def _versions(self, key: str) -> Iterator[tuple[Version, Any]]:
        """What a JSON object has had, the newest first."""
        for version in self._histories.get(key, History(key)).versions:
            yield version, json.loads(self._read(key, version.id))

    def _write(self, key: str, text: Mapping[str, Any]) -> None:
        body = json.dumps(text, indent=1, sort_keys=True).encode()
        self._s3.put_object(Bucket=self._bucket, Key=key, Body=body, ContentType="application/json")
        self.__dict__.pop("_histories", None)  # they lack this version

    def _undelete(self, deleted: Iterable[History]) -> None:
        self._delete((version.key, marker) for version in deleted for marker in version.markers)

    def _delete(self, versions: Iterable[tuple[str, str]]) -> None:
        listed = [{"Key": key, "VersionId": version} for key, version in versions]
        for begin in range(0, len(listed), AT_ONCE):
            batch = {"Objects": listed[begin : begin + AT_ONCE], "Quiet": True}
            answer = self._s3.delete_objects(Bucket=self._bucket, Delete=batch)
            if errors := answer.get("Errors"):
                raise Failed(
                    f"cannot undelete {errors[0]['Key']}: {errors[0].get('Message', errors[0]['Code'])}"
                )

    # --- certificates ---

    @property
    def _is_tls(self) -> bool:
        """Whether the cluster has a certificate authority of its own."""
        parameters = self._stack.parameters
        joined = parameters.get("ExistingTlsBucketKey") and parameters.get("ExistingEndpoints")
        return parameters.get("Tls") != "off" and not joined

    def _wrong_authorities(self) -> list[str]:
        key = self._key(AUTHORITY)
        if not self._is_tls or not self._restorable(key) or len(self._histories[key].versions) == 1:
            return []
        functions = self._versions(self._key(FUNCTION))
        signed = [(version.at, _certificates(stored["authority"])) for version, stored in functions]
        return [version.id for version in wrong_authorities(self._histories[key], signed, self._trusted)]

    def _is_accepted(self) -> bool:
        """Whether the members accept the certificate of the functions. If no member answers, that is not known."""
        shown = next((stored["authority"] for _, stored in self._versions(self._key(FUNCTION))), "")
        return bool(shown) and (not self._trusted or bool(_certificates(shown) & self._trusted))

    @cached_property
    def _trusted(self) -> set[str]:
        """The certificates of the authorities that the members trust."""
        return {
            certificate
            for status in self._statuses.values()
            for certificate in _certificates(status.authorities)
        }

    @property
    def lost(self) -> str:
        """What follows if the private key of the certificate authority is deleted for good; empty if it is not."""
        if not self._is_tls or self._restorable(self._key(AUTHORITY)):
            return ""
        return (
            f"{self._key(AUTHORITY)} is deleted for good, and with it the private key of the certificate authority. The"
            " members and their clients work until their certificates expire. But no member can join, and no"
            " certificate can be renewed. Replacing members does not help, because they trust no other authority. To go"
            " on, stop your applications, and run etcd-resize repair again for a snapshot with the last writes. Then"
            f" run etcd-resize restore with this snapshot and --stack {self._stack.name}-2, and move your applications"
            " there"
        )

    # --- the cluster ---

    @cached_property
    def _listed(self) -> tuple[DesiredMember, ...]:
        """The members of the stack, as its resource ``Cluster`` has them."""
        client = self._account.client("cloudformation")
        nested = {
            resource["LogicalResourceId"]: resource["PhysicalResourceId"]
            for resource in resources_of(client, self._stack.id)
            if resource["LogicalResourceId"].startswith("Member")
            and resource["ResourceType"] == STACK
            and resource.get("PhysicalResourceId")  # a nested stack that was never created has none
        }
        texts = (named(self._account, nested[name]).outputs.get("Listed", "") for name in sorted(nested))
        members = filter(None, map(DesiredMember.parse, texts))
        tls = self._stack.parameters.get("Tls") != "off"
        return tuple(listed.of(self._stack.cluster, tls=tls) for listed in members)

    @cached_property
    def _members(self) -> Members:
        return members_of(self._account, self._stack)

    @cached_property
    def _statuses(self) -> Mapping[Any, InstanceStatus]:
        return self._members.ask(desired.identity for desired in self._listed)

    def gateway(self) -> Gateway:
        """The cluster of the stack."""
        properties = self._properties
        endpoints = [desired.identity.client_url for desired in self._listed]
        endpoints += filter(None, properties["ExistingEndpoints"].split(","))
        user = None
        if properties["EtcdUser"]:
            user = User(properties["EtcdUser"], self._password(properties["EtcdPasswordSecret"]))
        credentials = self._credentials() if properties["Tls"] == "on" else None
        return self._members.connect(endpoints, credentials, user)

    def _credentials(self) -> Credentials:
        """A certificate that the members accept: that of the functions, or else that of the clients."""
        for _, shown in self._versions(self._key(FUNCTION)):
            return Credentials(shown["authority"], shown["certificate"], shown["key"])
        files = [self._key(f"client/{name}") for name in bundles.FILES.values()]
        if all(map(self._restorable, files)):
            return Credentials(*(self._read(file).decode() for file in files))
        if downloaded := connecting.downloaded(self._account, self._stack):
            return Credentials(*downloaded)
        raise Failed(
            "the bucket has no certificate that the members accept. Log in to the instance of a member, as"
            " docs/lost-quorum.md says, run etcdctl snapshot save last.db as root, and copy this file into a bucket"
        )

    def _take_snapshot(self) -> None:
        gateway = self.gateway()
        begin = snapshot_names.beginning(time.time(), last=True)
        print(gateway.copy(self._stack.cluster, begin, snapshot_source(gateway.view()), comparable=False))

    def _password(self, secret: str) -> str:
        name, _, key = secret.partition(KEY_OF_SECRET)
        response = self._account.client("secretsmanager").get_secret_value(SecretId=name)
        return password_in(response.get("SecretString", ""), key, name).rstrip("\r\n")

    # --- what is made anew ---

    @cached_property
    def _right_state(self) -> str:
        """The newest version of the state that has members; empty without one.

        A release before 0.5 wrote an empty one when it deleted the stack of a cluster whose state was missing.
        """
        for version, stored in self._versions(f"{self._prefix}/state.json"):
            state = from_dict(State, stored, f"{self._prefix}/state.json")
            if state.members and state.stack_id == self._stack.id:
                return version.id
        return ""

    def _restore_state(self) -> None:
        key = f"{self._prefix}/state.json"
        self._write(key, json.loads(self._read(key, self._right_state)))

    def _settings(self) -> KeptSettings:
        key = f"{self._prefix}/settings.json"
        return from_dict(KeptSettings, parse_json_object(self._read(key), key), key)

    @cached_property
    def _properties(self) -> dict[str, Any]:
        """The properties of the settings, from the template and the parameters of the stack."""
        (stack,) = self._account.client("cloudformation").describe_stacks(StackName=self._stack.id)["Stacks"]
        _, partition, _, region, account, *_ = self._stack.id.split(":")
        values = {
            parameter["ParameterKey"]: parameter.get("ResolvedValue")
            or self._resolved(parameter.get("ParameterValue", ""))
            for parameter in stack.get("Parameters", [])
        }
        values |= {"AWS::StackName": self._stack.name, "AWS::StackId": self._stack.id, "AWS::Region": region}
        values |= {"AWS::Partition": partition, "AWS::AccountId": account}
        values["Provider.Arn"] = self._stack.output("Provider")
        return Template(processed_template(self._account, self._stack.id), values).settings()

    def _resolved(self, value: str) -> str:
        """The value of a parameter: what is in the SSM parameter that it names, or the value itself."""
        if not value.startswith("/"):
            return value
        return str(self._account.client("ssm").get_parameter(Name=value)["Parameter"]["Value"])

    def _rebuild_settings(self) -> None:
        properties = self._properties
        described = self._account.client("ec2").describe_images(ImageIds=[properties["ImageId"]])["Images"]
        if not described:
            raise Failed(
                f"the settings cannot be written again, because EC2 no longer shows the image"
                f" {properties['ImageId']}: restore a snapshot into a new stack"
            )
        image = image_of(described[0])
        stored = KeptSettings(
            self._stack.id,
            tuple(sorted(properties.items())),
            version=self._stack.output("EtcdVersion"),
            root_device=image.root_device,
            architecture=image.architecture,
            documents=self._documents(properties["BaseUserData"]),
        )
        self._write(f"{self._prefix}/settings.json", to_dict(stored))

    def _documents(self, address: str) -> tuple[tuple[str, str], ...]:
        """The user's own UserData, if the stack reads it from a bucket."""
        if not address.startswith("s3://"):
            return ()
        bucket, _, key = address.removeprefix("s3://").partition("/")
        document = user_document.plain(self._s3.get_object(Bucket=bucket, Key=key)["Body"].read())
        return ((address, base64.b64encode(document).decode()),)

    def _rebuild_record(self, listed: DesiredMember) -> None:
        stored = self._settings()
        settings = settings_of(dict(stored.properties), stored.documents)
        record = rebuilding.record(listed.name, self._instance(listed.instance), settings, stored.version)
        self._write(record_key(listed.identity), {**to_dict(record), "answer": dict(record.answer)})

    def _instance(self, instance: str) -> rebuilding.Instance:
        ec2 = self._account.client("ec2")
        described = next(iter(instances_with(ec2, {"instance-id": [instance]})), {})
        if "RootDeviceName" not in described:  # EC2 forgets a terminated instance after about an hour
            raise Failed(
                f"the record of the instance {instance} cannot be written again, because EC2 no longer describes it:"
                " restore a snapshot into a new stack"
            )

        def attribute(name: str) -> Any:
            shown = ec2.describe_instance_attribute(InstanceId=instance, Attribute=name)
            return shown[name[0].upper() + name[1:]].get("Value", "")

        root = described["RootDeviceName"]
        disks = {
            device["DeviceName"]: device["Ebs"]["VolumeId"]
            for device in described.get("BlockDeviceMappings", ())
            if "VolumeId" in device.get("Ebs", {})
        }
        volume = {"Size": int(self._stack.parameters["VolumeSize"])}
        if root in disks:  # a terminated instance has none
            (volume,) = ec2.describe_volumes(VolumeIds=[disks[root]])["Volumes"]
        return rebuilding.Instance(
            image=described["ImageId"],
            type=described["InstanceType"],
            root_device=root,
            volume=volume["Size"],
            http_tokens=described.get("MetadataOptions", {}).get("HttpTokens", "required"),
            user_data=attribute("userData"),
            protected=bool(attribute("disableApiTermination")),
        )

    def _rebuild_state(self) -> None:
        view = self.gateway().view()
        # the rollback of a failed update deletes new instances whose members have not joined
        rolls_back = self._stack.status == STUCK
        listed = [desired for desired in self._listed if not rolls_back or view.at(desired.identity.peer_url)]
        made_with = {
            desired: tuple(map(tuple, json.loads(self._read(record_key(desired.identity)))["settings"]))
            for desired in listed
        }
        protected = [desired for desired in listed if self._instance(desired.instance).protected]
        serials = {
            desired: serial
            for desired in listed
            if (serial := rebuilding.serial(self._statuses[desired.identity].certificate))
        }
        state = rebuilding.state(self._stack.id, listed, made_with, protected, serials, view)
        self._write(f"{self._prefix}/state.json", to_dict(state))


def _certificates(text: str) -> set[str]:
    """The certificates in a text, each in one line."""
    blocks = text.split("-----BEGIN CERTIFICATE-----")[1:]
    return {"".join(block.partition("-----END")[0].split()) for block in blocks}


def _counted(deleted: Iterable[History], cluster: str) -> str:
    """The objects, for the user: single ones by name, snapshots by number."""
    snapshots = [history for history in deleted if history.key.startswith(f"{cluster}/snapshots/")]
    names = [history.key for history in deleted if history not in snapshots]
    return ", ".join([*names, *([f"{len(snapshots)} snapshots"] if snapshots else [])])
