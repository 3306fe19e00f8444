"""Wrap the APIs of EC2 and SSM for a cluster's instances and images."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import (
    CLIENT_CONFIG,
    STACK_ID_TAG,
    find_instances,
    get_error_code,
    lazy_client,
    parse_stack_parameters,
    parse_tags,
    translate_aws_errors,
)
from etcd_resize.aws.queries import (
    fetch_console_output,
    is_from_nested_stack,
    list_instance_sizes,
    parse_image,
)
from etcd_resize.errors import RETRY_LATER_REMEDY, Forbidden, NoCapacity, Refused, Unavailable, UnusableSource
from etcd_resize.model.aws.console import find_failure_line, find_last_line
from etcd_resize.model.aws.denials import WITHOUT_PROTECTION, DenialHint
from etcd_resize.model.aws.instances import (
    FAILED_ZONE_STATES,
    INSUFFICIENT_CAPACITY_CODE,
    PROVIDER_TAG,
    TERMINATED,
    Ec2Status,
    ImageDescription,
    InstanceSize,
)
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.plan import format_replacement_remedy

_PROTECTION_ATTRIBUTES = ("DisableApiStop", "DisableApiTermination")
"""EC2 changes one attribute per call. The stop protection also keeps CloudFormation from restarting a voting member."""
_UNLISTED = "unlisted"
_GONE_STATES = (TERMINATED, _UNLISTED)
_RETIREMENT_EVENT_CODES = ("instance-retirement", "instance-stop")
"""The scheduled events after which an instance stays down. After all other events, it runs again."""
_FAST_FAIL_CONFIG = CLIENT_CONFIG.merge(
    Config(connect_timeout=2, read_timeout=4, retries={"total_max_attempts": 1})
)
"""A health report without the images or the scheduled events is better than a late one."""

logger = logging.getLogger(__name__)


class Instances:
    """A client for the EC2 instances of the members."""

    _ec2 = lazy_client("ec2", retry_throttling=True)
    _fast_failing_ec2 = lazy_client("ec2", _FAST_FAIL_CONFIG, fail_fast=True)

    def describe_image(self, image: str) -> ImageDescription:
        """Return EC2's description of an image. Raises Refused if the image does not exist."""
        with translate_aws_errors(f"look up the image {image}", "check ImageId, and try again"):
            response = self._ec2.describe_images(ImageIds=[image])["Images"]
        if not response:
            raise Refused(f"there is no image {image}", "correct ImageId")
        return parse_image(response[0])

    def verify_member_instance(self, member: DesiredMember, stack_id: str) -> None:
        """Raise Refused unless the member's EC2 instance exists, has the member's IP, and belongs to this stack."""
        name = member.name
        instance = member.instance
        with translate_aws_errors(f"look up the instance {instance}"):
            response = self._ec2.describe_instances(InstanceIds=[instance])["Reservations"]
        descriptions = [entry for reservation in response for entry in reservation["Instances"]]

        if not descriptions:  # EC2 is eventually consistent.
            raise Unavailable(f"EC2 does not list the instance {instance} of {name}", RETRY_LATER_REMEDY)
        if any(map(_is_terminated, descriptions)):
            raise UnusableSource(
                f"{name} should run on {instance}, which is terminated", format_replacement_remedy([name])
            )

        addresses = [description.get("PrivateIpAddress") for description in descriptions]
        if member.identity.address not in addresses:
            text = f"{name} should run on {instance}, but EC2 shows another address for that instance"
            raise UnusableSource(text, "undo the change of its network interface")

        for description in descriptions:
            _check_instance_belongs_to_stack(member, description, stack_id)

    def find_stack_ids_of_member_instances(self, provider: str) -> set[str]:
        """Return the IDs of the CloudFormation stacks that created the instances of the members.

        The instances are found by their tag with ``provider``, the ARN of the Lambda function that manages them.
        """
        with translate_aws_errors("look up the instances"):
            descriptions = find_instances(self._ec2, {f"tag:{PROVIDER_TAG}": [provider]})
        return {parse_tags(description).get(STACK_ID_TAG, "") for description in descriptions}

    def protect(self, instance: str) -> None:
        """Turn on the stop and termination protection of an instance, unless it is already terminated.

        A policy can deny one of the two. The other one is then still turned on, before Forbidden is raised.
        """
        denial = None
        for name in _PROTECTION_ATTRIBUTES:
            try:
                with translate_aws_errors(
                    f"turn on the termination protection of {instance}", hints=[WITHOUT_PROTECTION]
                ):
                    self._ec2.modify_instance_attribute(InstanceId=instance, **{name: {"Value": True}})
            except Forbidden as error:
                denial = error
            except Refused as error:
                if (
                    get_error_code(error) == "IncorrectInstanceState"
                    and self._read_state(instance) == TERMINATED
                ):
                    return
                raise

        if denial:
            raise denial

    def unprotect(self, instance: str, *, presume_protected: bool = True) -> None:
        """Turn off the stop and termination protection of an instance. The instance may already be gone.

        A denial is ignored if EC2 shows that protection as off. If the lookup fails, ``presume_protected`` decides.

        An instance that hangs in the state ``stopping``, or for which EC2 reports an internal error, keeps its
        protection, because the outage of its zone must not roll back the update that replaces it. ``etcd-resize
        repair`` deletes such an instance later.
        """
        for name in _PROTECTION_ATTRIBUTES:
            try:
                with translate_aws_errors(f"turn off the termination protection of {instance}"):
                    self._ec2.modify_instance_attribute(InstanceId=instance, **{name: {"Value": False}})
            except Forbidden as denial:
                if self._read_state(instance) in _GONE_STATES:
                    return
                is_on = self._try_to_read_protection(instance, name)
                if is_on or (is_on is None and presume_protected):
                    raise
                logger.warning("there is no sign of %s, so this denial is ignored: %s", name, denial)
            except Refused as error:
                if _is_instance_not_found(error) or (state := self._read_state(instance)) in _GONE_STATES:
                    return
                if state is None or (state != "stopping" and get_error_code(error) != "InternalError"):
                    raise
                logger.warning("the instance stays protected: %s", error)
                return

    def is_protected(self, instance: str) -> bool | None:
        """Return whether an instance has stop or termination protection, or None if EC2 does not tell.

        EC2 may still report the protection for half a minute after it was turned off. The result is False for a
        terminated instance, although one that AWS has terminated keeps its attributes.
        """
        result: bool | None = False
        for name in _PROTECTION_ATTRIBUTES:
            is_on = self._try_to_read_protection(instance, name)
            if is_on:
                return self._read_state(instance) != TERMINATED
            if is_on is None:
                result = None
        return False if result is None and self._read_state(instance) in _GONE_STATES else result

    def is_fully_protected(self, instance: str) -> bool:
        """Return whether an instance has both stop and termination protection. Raise Refused if the lookup fails."""
        return all(self._read_protection(instance, name) for name in _PROTECTION_ATTRIBUTES)

    def read_console_line(self, instance: str) -> str:
        """Return the line of the instance's console that shows a failure, or else its last line.

        The result is empty if the console cannot be read.
        """
        try:
            output = fetch_console_output(self._ec2, instance)
        except (ClientError, BotoCoreError):
            return ""
        return find_failure_line(output) or find_last_line(output)

    def get_state_and_scheduled_stop(self, instance: str) -> Ec2Status:
        """Return the state of an instance, and the date on which AWS has scheduled it to stop, if any."""
        try:
            with translate_aws_errors(f"look up the instance {instance}"):
                response = self._ec2.describe_instance_status(
                    InstanceIds=[instance], IncludeAllInstances=True
                )["InstanceStatuses"]
        except Refused as error:
            if _is_instance_not_found(error):
                return Ec2Status(TERMINATED)
            raise
        if not response:
            return Ec2Status(TERMINATED)

        state = response[0]["InstanceState"]["Name"]
        zone = response[0].get("AvailabilityZone", "")
        stop_date = _parse_scheduled_stop(response[0])
        is_shutting_down = state == "shutting-down"
        return Ec2Status(TERMINATED if is_shutting_down else state, stop_date, zone, is_shutting_down)

    def read_launch_time(self, instance: str) -> float:
        """Return when EC2 has last started an instance, in seconds since the epoch."""
        with translate_aws_errors(f"look up the instance {instance}"):
            response = self._ec2.describe_instances(InstanceIds=[instance])["Reservations"]

        times = [entry["LaunchTime"] for reservation in response for entry in reservation["Instances"]]
        if not times:
            raise Unavailable(f"EC2 does not list the instance {instance}", RETRY_LATER_REMEDY)
        return float(max(times).timestamp())

    def list_scheduled_stops(self, instances: Sequence[str]) -> dict[str, str]:
        """Return the date of each stop that AWS has scheduled for these running instances, by instance ID.

        Raise Refused if EC2 does not respond quickly, or does not know one of the instances.
        """
        if not instances:  # EC2 would describe all instances of the account.
            return {}
        with translate_aws_errors("look up the instances' scheduled events"):
            response = self._fast_failing_ec2.describe_instance_status(InstanceIds=list(instances))
        return {
            status["InstanceId"]: stop_date
            for status in response.get("InstanceStatuses", [])
            if (stop_date := _parse_scheduled_stop(status))
        }

    def list_zones(self, instances: Sequence[str]) -> dict[str, str]:
        """Return the availability zone of each of these instances, by instance ID.

        Raise Refused if EC2 does not respond quickly, or does not know one of the instances.
        """
        if not instances:  # EC2 would describe all instances of the account.
            return {}
        with translate_aws_errors("look up the instances' availability zones"):
            response = self._fast_failing_ec2.describe_instance_status(
                InstanceIds=list(instances), IncludeAllInstances=True
            )
        return {
            status["InstanceId"]: status.get("AvailabilityZone", "")
            for status in response.get("InstanceStatuses", [])
        }

    def list_sizes(self, instances: Sequence[str]) -> dict[str, InstanceSize]:
        """Return the type and the root volume of these instances by ID. Those of a missing instance are unknown."""
        with translate_aws_errors("look up the types and volumes of the instances"):
            return list_instance_sizes(self._ec2, instances)

    def list_failed_zones(self) -> frozenset[str]:
        """Return the names of the availability zones that EC2 reports as impaired or unavailable."""
        with translate_aws_errors("look up the availability zones"):
            zones = self._ec2.describe_availability_zones()["AvailabilityZones"]
        return frozenset(zone["ZoneName"] for zone in zones if zone.get("State") in FAILED_ZONE_STATES)

    def start(self, instance: str) -> None:
        """Start a stopped instance. Raises NoCapacity if its zone has no room for it."""
        try:
            with translate_aws_errors(f"start {instance}"):
                self._ec2.start_instances(InstanceIds=[instance])
        except Refused as error:
            if get_error_code(error) == INSUFFICIENT_CAPACITY_CODE:
                raise NoCapacity(error.problem.text, RETRY_LATER_REMEDY) from error
            raise

    def force_stop(self, instance: str) -> None:
        """Stop an instance whose data is no longer needed. EC2 cuts the power if it does not shut down in time."""
        with translate_aws_errors(f"stop {instance}"):
            self._ec2.stop_instances(InstanceIds=[instance], Force=True)

    def reboot(self, instance: str) -> None:
        """Reboot a running instance, even if it hangs.

        If the instance does not shut down, EC2 power-cycles it after a few minutes.
        """
        with translate_aws_errors(f"restart {instance}"):
            self._ec2.reboot_instances(InstanceIds=[instance])

    def _read_protection(self, instance: str, name: str) -> bool | None:
        """Return one of the ``_PROTECTION_ATTRIBUTES``, or None if EC2 omits it. Raise Refused if the call fails."""
        with translate_aws_errors(f"look up the protection of {instance}"):
            response = self._ec2.describe_instance_attribute(
                InstanceId=instance, Attribute=name[0].lower() + name[1:]
            )
        value: bool | None = response.get(name, {}).get("Value")
        return value

    def _try_to_read_protection(self, instance: str, name: str) -> bool | None:
        """Return one of the ``_PROTECTION_ATTRIBUTES``, or None if it is unknown."""
        try:
            return self._read_protection(instance, name)
        except Refused as error:
            logger.warning("%s", error)
            return False if _is_instance_not_found(error) else None

    def _read_state(self, instance: str) -> str | None:
        """Return the state of an instance, ``_UNLISTED`` if EC2 does not list it, or None if the lookup fails.

        EC2 lists a terminated instance for about an hour, and rejects changes to it with IncorrectInstanceState.
        After that, the instance has no tags, without which the function has no permission to change it.
        """
        try:
            with translate_aws_errors(f"look up the instance {instance}"):
                descriptions = find_instances(self._ec2, {"instance-id": [instance]})
        except Refused as error:
            logger.warning("%s", error)
            return None
        if not descriptions:
            return _UNLISTED
        return (
            TERMINATED
            if _is_terminated(descriptions[0])
            else str(descriptions[0].get("State", {}).get("Name", ""))
        )


def _check_instance_belongs_to_stack(
    member: DesiredMember, description: Mapping[str, Any], stack_id: str
) -> None:
    """Raise UnusableSource unless a nested stack has created the instance, or the stack declares it as a member.

    The stack may have other instances of its own, so it declares a member with the provider's tag.
    """
    if is_from_nested_stack(description, stack_id):
        return

    tags = parse_tags(description)
    text = f"{member.name} should run on {member.instance}, but this stack did not create that instance"
    if tags.get(STACK_ID_TAG) != stack_id:
        raise UnusableSource(text, "let only CloudFormation invoke the function")
    if PROVIDER_TAG not in tags:
        raise UnusableSource(
            f"{text} as a member", f"give it the tag {PROVIDER_TAG}, with the function's ARN"
        )


def _is_terminated(description: Mapping[str, Any]) -> bool:
    return description.get("State", {}).get("Name") in {"shutting-down", TERMINATED}


def _parse_scheduled_stop(status: Mapping[str, Any]) -> str:
    """Return the date of the first scheduled stop in an instance's status, or an empty string if there is none.

    EC2 still lists an event for a week after it is over, with a description that begins with ``[``.
    """
    events = [
        event
        for event in status.get("Events", [])
        if event.get("Code") in _RETIREMENT_EVENT_CODES and not event.get("Description", "").startswith("[")
    ]
    dates = [f"{event['NotBefore']:%Y-%m-%d}" for event in events if "NotBefore" in event]
    return min(dates, default="an unspecified date" if events else "")


def _is_instance_not_found(error: Refused) -> bool:
    return get_error_code(error).startswith("InvalidInstanceID")


IMAGE_CACHE_SECONDS = 3600.0
"""How long a warm function caches the newest image. The health function runs every minute, and CloudTrail and
GuardDuty may charge for each call."""

_newest_image_cache: dict[str, tuple[float, str]] = {}
"""The time of the lookup and the image ID, by stack name."""
_creation_time_cache: dict[str, float] = {}
"""The creation time of each image, which never changes."""


class Images:
    """A client that looks up the members' images, and the image that new members get."""

    _cloudformation = lazy_client("cloudformation", _FAST_FAIL_CONFIG, fail_fast=True)
    _ec2 = lazy_client("ec2", _FAST_FAIL_CONFIG, fail_fast=True)
    _ssm = lazy_client("ssm", _FAST_FAIL_CONFIG, fail_fast=True)

    def get_newest_image_id(self, stack: str, *, bypass_cache: bool = False) -> str:
        """Return the ID of the AMI that new members would get.

        The ID is read from the SSM parameter that the stack's ImageId names. The result is cached for an hour,
        unless ``bypass_cache`` is set.
        """
        cached_at, image = _newest_image_cache.get(stack, (-IMAGE_CACHE_SECONDS, ""))
        if bypass_cache or not 0 <= time.time() - cached_at < IMAGE_CACHE_SECONDS:
            image = self._read_ssm_parameter(self._get_ssm_parameter_name(stack))
            _newest_image_cache[stack] = time.time(), image
        return image

    def get_creation_time(self, image: str) -> float | None:
        """Return when the image was created, in seconds since the epoch, or None if it has been deregistered.

        Raises Refused if the call fails, or if the response has no creation date.
        """
        if image not in _creation_time_cache:
            try:
                with translate_aws_errors(f"look up the image {image}"):
                    response = self._ec2.describe_images(ImageIds=[image])["Images"]
            except Refused as error:
                if get_error_code(error).startswith("InvalidAMIID"):
                    return None
                raise

            if not response:
                return None
            if not response[0].get("CreationDate"):
                raise Refused(f"EC2 does not say when the image {image} was created", "set another ImageId")
            _creation_time_cache[image] = datetime.fromisoformat(response[0]["CreationDate"]).timestamp()

        return _creation_time_cache[image]

    def _get_ssm_parameter_name(self, stack: str) -> str:
        """Return the name of the SSM parameter that the stack parameter ImageId refers to.

        The stack must be described for this, because a template sees only the resolved image ID.
        """
        with translate_aws_errors(f"look up the stack {stack}"):
            (description,) = self._cloudformation.describe_stacks(StackName=stack)["Stacks"]
        return parse_stack_parameters(description).get("ImageId", "")

    def _read_ssm_parameter(self, parameter: str) -> str:
        missing_tag = DenialHint(
            "^(?!.*(?:explicit deny|control policy|:parameter/aws/))",
            "A parameter of your own needs the tag etcd-resize=image",
            f"aws ssm add-tags-to-resource --resource-type Parameter --resource-id {format_command(parameter)}"
            " --tags Key=etcd-resize,Value=image",
        )
        with translate_aws_errors(
            f"read the SSM parameter {parameter}, which is ImageId", "correct ImageId", [missing_tag]
        ):
            return str(self._ssm.get_parameter(Name=parameter)["Parameter"]["Value"])
