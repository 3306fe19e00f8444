"""Test that the functions handle responses in which EC2 omits optional fields."""

from __future__ import annotations

from unittest.mock import Mock

import boto3
import pytest
from botocore.stub import Stubber

from etcd_resize.aws.ec2 import Images, Instances
from etcd_resize.aws.queries import list_instance_sizes, parse_image
from etcd_resize.errors import Refused
from etcd_resize.model.aws.instances import InstanceSize


def test_a_retirement_without_a_date_is_still_announced() -> None:
    instances = Instances()
    instances._ec2 = Mock()
    status = {"InstanceState": {"Name": "running"}, "Events": [{"Code": "instance-retirement"}]}
    instances._ec2.describe_instance_status.return_value = {"InstanceStatuses": [status]}
    assert instances.get_state_and_scheduled_stop("i-1").scheduled_stop_date == "an unspecified date"


def test_an_image_without_a_root_device_is_refused() -> None:
    with pytest.raises(Refused, match="no root device for the image ami-1"):
        parse_image({"ImageId": "ami-1", "Architecture": "arm64"})


def test_an_image_without_a_creation_date_does_not_count_as_deregistered() -> None:
    images = Images()
    images._ec2 = Mock()
    images._ec2.describe_images.return_value = {"Images": [{"ImageId": "ami-undated"}]}
    with pytest.raises(Refused, match="does not say when the image ami-undated was created"):
        images.get_creation_time("ami-undated")


def test_size_of_an_instance_is_unknown_while_its_root_volume_is_not_listed() -> None:
    def describe(instance: str, state: str = "running") -> dict[str, object]:
        return {
            "InstanceId": instance,
            "InstanceType": "t4g.large",
            "RootDeviceName": "/dev/xvda",
            "State": {"Name": state},
        }

    volumes = [
        {"Size": 40, "Attachments": [{"InstanceId": "i-whole", "Device": "/dev/xvda"}]},
        {"Size": 500, "Attachments": [{"InstanceId": "i-whole", "Device": "/dev/sdf"}]},
    ]
    instances = [describe("i-whole"), describe("i-partial"), describe("i-ended", "terminated")]
    ec2 = boto3.client("ec2", "eu-west-1", aws_access_key_id="unused", aws_secret_access_key="unused")

    with Stubber(ec2) as stubber:
        stubber.add_response("describe_volumes", {"Volumes": volumes})
        stubber.add_response("describe_instances", {"Reservations": [{"Instances": instances}]})
        sizes = list_instance_sizes(ec2, ["i-whole", "i-partial", "i-ended", "i-forgotten"])

    assert sizes == {
        "i-whole": InstanceSize("t4g.large", 40),
        "i-ended": InstanceSize(),
        "i-forgotten": InstanceSize(),
    }
