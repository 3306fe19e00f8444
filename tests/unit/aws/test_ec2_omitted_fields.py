"""Test that the functions handle responses in which EC2 omits optional fields."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize.aws.ec2 import Images, Instances
from etcd_resize.aws.queries import parse_image
from etcd_resize.errors import Refused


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
