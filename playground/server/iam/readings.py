"""List the ways in which AWS may present a call of CloudFormation to IAM, where its documentation leaves that open.

Each such way is a reading. A service role must be allowed a call under all of its readings.
docs/contributing/design-aws.md lists the conditions for which the playground takes only the likelier reading.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from playground.server import internals
from playground.server.iam.authorization import Permission
from playground.server.internals import Record

RESOURCE_TAG_PREFIX, REQUEST_TAG_PREFIX = "aws:resourcetag/", "aws:requesttag/"
PASSED_TO_SERVICE_KEY = "iam:passedtoservice"
KEY_CREATION_ACTIONS = {"kms:CreateKey", "kms:TagResource"}
"""The actions that only IAM can allow for a new key, and only on all keys. The key's policy does not apply yet
(https://docs.aws.amazon.com/kms/latest/developerguide/tag-permissions.html)."""
LAYER_TAGGING_ACTIONS = ("lambda:ListTags", "lambda:TagResource", "lambda:UntagResource")
REVISION_TAG = "etcd-resize:revision"
FIRST_STRICT_REVISION = 39
"""The first revision of the service roles that holds under all readings. An older role gets only the likelier one, so
that the tests can still update the stacks of earlier releases."""


@dataclass(frozen=True)
class Readings:
    """The permissions that AWS may check for one call."""

    likelier: Permission
    others: Sequence[Permission] = ()

    def select_for_role(self, role_name: str) -> list[Permission]:
        """Return the permissions that a role must have."""
        tags = internals.tag_map(internals.iam._roles.get(role_name, {}).get("Tags"))
        if int(tags.get(REVISION_TAG, FIRST_STRICT_REVISION)) < FIRST_STRICT_REVISION:
            return [self.likelier]

        return [self.likelier, *self.others]


def list_readings(permission: Permission, resource_type: str, operation: str, physical_id: str) -> Readings:
    """Return the readings of a call that CloudFormation makes to create, update or delete a resource."""
    if permission.context.get(PASSED_TO_SERVICE_KEY) == "cloudformation.amazonaws.com":
        return Readings(permission, [_remove_condition_keys(permission, PASSED_TO_SERVICE_KEY)])

    if permission.action == "lambda:PublishLayerVersion":
        return Readings(permission, [replace(permission, action=action) for action in LAYER_TAGGING_ACTIONS])

    if resource_type == "AWS::KMS::Key" and operation == "create" and permission.action.startswith("kms:"):
        return _list_readings_of_new_key(permission)

    if resource_type.startswith("AWS::EC2::") and operation != "create":
        return _list_readings_of_ec2_resource(permission, physical_id)

    return Readings(permission)


def is_key_without_id(resource: str) -> bool:
    """Return whether the resource of a call to KMS stands for a key that does not exist yet."""
    return resource in _list_names_of_key_without_id()


def _list_names_of_key_without_id() -> tuple[str, str]:
    """Return the resources with which KMS may name a key that does not exist yet."""
    return _format_key_arn("*"), "*"


def _format_key_arn(key_id: str) -> str:
    return f"arn:aws:kms:{internals.get_region()}:{internals.get_account_id()}:key/{key_id}"


def _list_readings_of_new_key(permission: Permission) -> Readings:
    """Return the readings of a call for a new KMS key.

    KMS may name the key with either of two wildcards, and may present the requested tags as the key's own. It may also
    ask IAM for the permission to set the policy that the creation contains.
    """
    requested = {
        key.replace(RESOURCE_TAG_PREFIX, REQUEST_TAG_PREFIX): value
        for key, value in permission.context.items()
    }
    without_id = [
        Permission(permission.action, resource, context)
        for context in ({**permission.context, **requested}, requested)
        for resource in _list_names_of_key_without_id()
    ]

    if permission.action in KEY_CREATION_ACTIONS:
        return Readings(without_id[0], without_id[1:])

    # A tag can take minutes to affect authorization.
    untagged = _remove_condition_keys(permission, RESOURCE_TAG_PREFIX)
    with_id = replace(untagged, resource=_format_key_arn(internals.new_uuid()))
    return Readings(with_id, without_id if permission.action == "kms:PutKeyPolicy" else ())


def _list_readings_of_ec2_resource(permission: Permission, physical_id: str) -> Readings:
    """Return the readings of a call for an EC2 resource. One that EC2 no longer lists has no tags or attributes."""
    if not physical_id.startswith(("i-", "eni-", "sg-")):
        return Readings(permission)

    attributes = _find_ec2_attributes(physical_id)
    if attributes is None:
        return Readings(_remove_condition_keys(permission, RESOURCE_TAG_PREFIX), [permission])

    return Readings(replace(permission, context={**permission.context, **attributes}))


def _find_ec2_attributes(physical_id: str) -> Record | None:
    """Return the condition keys of an instance, a network interface or a security group, or None if it is gone."""
    ec2 = internals.ec2
    if instance := ec2._instances.get(physical_id):
        return {
            "ec2:instancetype": instance["InstanceType"],
            "ec2:availabilityzone": instance["Placement"]["AvailabilityZone"],
        }

    resource = ec2._network_interfaces.get(physical_id) or ec2._security_groups.get(physical_id)
    if resource is None:
        return None

    account = internals.get_account_id()
    return {"ec2:vpc": f"arn:aws:ec2:{internals.get_region()}:{account}:vpc/{resource['VpcId']}"}


def _remove_condition_keys(permission: Permission, prefix: str) -> Permission:
    """Return a permission without the condition keys that begin with a prefix."""
    context = {key: value for key, value in permission.context.items() if not key.startswith(prefix)}
    return replace(permission, context=context)
