"""List the error messages of AWS for which the command has advice.

docs/reference/errors.md is generated from this table. Run ``make errors`` after changing it.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from itertools import takewhile

_CLUSTER_COMMAND_PATTERN = re.compile(r"etcd-resize (?!help|list|role|vpc|why)[a-z]")
"""Matches a subcommand that needs a stack of the project's template."""
_SENTENCE_END_PATTERN = re.compile(r"(?<=\.) ")


@dataclass(frozen=True)
class Advice:
    """The remedy for one cause of failure, and the error messages that reveal this cause."""

    patterns: tuple[str, ...]
    """The texts to search for in an error message. In a pattern, … matches any text."""
    remedy: str
    """What the user should do. It may contain Markdown: code spans, bold text, and links relative to the page."""
    command: str = ""
    """The command that must run before any other change can succeed. ``etcd-resize status`` suggests it first."""
    needs_intact_stack: bool = False
    """Whether the remedy repairs the stack, which is impossible after a failed deletion."""
    is_denial: bool = False
    """Whether AWS has denied a call, which a parameter may avoid."""
    suspects_outdated_role: bool = False
    """Whether the remedy is to update the service role. missing_grants.py replaces it if the role can be read."""
    is_fallback: bool = False
    """Whether the remedy applies only if no other advice matches."""
    applies_at_runtime: bool = False
    """Whether the remedy also applies outside a deployment, if an invocation of a function fails with this error."""
    is_about_key: bool = False
    """Whether the remedy enables a KMS key. If the message names the key, the exact commands replace the remedy."""
    deletion_step: str = ""
    """The sentences that advise deleting the stack. They follow the remedy only if the stack can only be deleted."""

    def include_deletion_step(self) -> Advice:
        """Return the advice for a stack whose creation or deletion has failed."""
        return replace(self, remedy=f"{self.remedy} {self.deletion_step}".strip(), deletion_step="")

    def adapt_to_foreign_template(self) -> Advice:
        """Return the advice up to the first sentence whose command would refuse a stack with the user's template."""
        sentences = _SENTENCE_END_PATTERN.split(self.remedy)
        usable = takewhile(lambda sentence: not _CLUSTER_COMMAND_PATTERN.search(sentence), sentences)
        return replace(self, remedy=" ".join(usable))


_GRANT_LINK = "[get the call allowed](../incidents/missing-permission.md)"
_UPLOAD_LINK = "[upload the same release again](../guides/deployment-tools.md#upload-the-release)"
_RENAME_WARNING = (
    "If you have renamed a nested cluster in your template, **restore its logical ID**. With another `Domain`,"
    " CloudFormation would replace the cluster with an empty one."
)
TAGGING_ADVICE = Advice(
    (
        "Unauthorized tagging operation",
        "UnauthorizedTaggingOperation",
        "error performing a tagging operation",
        "IAM permissions to process tags",
        "required to add tags",
    ),
    f"CloudFormation may not tag this resource, so {_GRANT_LINK}. For a KMS key, it is `kms:TagResource`. The caller"
    " is the stack's service role, or you if it has none.",
    is_fallback=True,
    is_denial=True,
)
KEY_LOCKOUT_ADVICE = Advice(
    ("new key policy will not allow you to update the key policy",),
    f"KMS requires that the role which creates a key may call `kms:PutKeyPolicy` on it, so {_GRANT_LINK}.",
    is_denial=True,
)
AWS_ERROR_ADVICE = (
    Advice(
        ("must have values",),
        "With `--parameter-overrides`, `sam` ignores all parameters in samconfig.toml. Put your values into that"
        " file's `parameter_overrides` instead, and run `sam deploy` without the option. If the file has no such list,"
        " first run `etcd-resize role` and `etcd-resize samconfig --save`. With other tools, set"
        " `VpcId`, `SubnetIds`, `RouteTableIds` and `ClientCidr`.",
    ),
    Advice(
        ("already has a route with destination-prefix-list-id",),
        "These route tables already have an S3 gateway endpoint, perhaps from an earlier stack. Deploy again with"
        " `'RouteTableIds=\"\"'`.",
    ),
    Advice(
        ("ConflictingDomainExists",),
        f"Another stack in this VPC has the same `Domain`. {_RENAME_WARNING} Otherwise, choose another `Domain`.",
    ),
    Advice(
        ("conflicts with another subnet",),
        "The subnets of `network.yaml` cannot move to other zones. Set `Zones` to its earlier value, or create a"
        " new stack.",
    ),
    Advice(
        ("for parameter name",),
        "This region has no such VPC or subnet. In lists, write no spaces: `sam` drops what follows a space.",
    ),
    Advice(
        ("has already been associated with the hosted zone",),
        f"The VPC has a zone of this name. {_RENAME_WARNING} Otherwise, choose another `Domain`, or delete the zone"
        " if no stack uses it.",
    ),
    Advice(
        ("instance … may not be terminated",),
        "**Do not lift its protection**, because it may hold the only current data. Follow `etcd-resize status`.",
    ),
    Advice(
        ("has a dependent object",),
        "If a rule of another security group refers to this group, delete that rule. Otherwise, look for"
        " network interfaces with this group in the EC2 console. Wait half an hour for AWS to delete those of the"
        " functions.",
        deletion_step="To finish a failed deletion, run `etcd-resize delete`, which also finds the instances that a"
        " rollback has left.",
    ),
    Advice(
        ("Fn::Select cannot select nonexistent value",),
        "`network.yaml` needs two availability zones with default subnets. Run `aws ec2 create-default-subnet`,"
        " or use another region.",
    ),
    Advice(
        ("HostedZoneNotEmpty", "non-required resource record sets"),
        "The stack's hosted zone still has DNS records. If another stack has set `HostedZoneId` to this zone,"
        " give that stack another zone first. Remaining members need their records. Delete any other records, except"
        " `NS` and `SOA`, in the Route 53 console.",
        deletion_step="To finish a failed deletion, run `etcd-resize delete`.",
    ),
    Advice(
        ("role/etcd-resize is invalid or cannot be assumed",),
        "The stack's service role was deleted. `etcd-resize role --whole-account` creates it again. That role reaches"
        " other workloads' secrets and buckets, but the stack cannot move to another.",
        command="etcd-resize role --whole-account",
    ),
    Advice(
        ("role/etcd-resize-…is invalid or cannot be assumed",),
        "The stack's service role was deleted. `etcd-resize role` creates it again.",
        command="etcd-resize role",
    ),
    Advice(
        ("is invalid or cannot be assumed",),
        "Your own service role was deleted. Create it again with the same name.",
    ),
    Advice(
        ("kms:UpdateKeyDescription",),
        "The stack's release does not allow another `ClusterName`. Run `aws cloudformation continue-update-rollback"
        " --stack-name etcd --resources-to-skip CertificatesKey`, and leave `ClusterName` as it was.",
    ),
    Advice(
        ("Member must have length less than or equal to 64",),
        "The functions' names begin with the name of the cluster's stack, which can have 52 characters. If your own"
        " template nests the cluster, the parent's name and the cluster's logical ID can have 37 together. Give the"
        " new cluster a shorter logical ID, in the CDK with `override_logical_id`. **Never change the logical ID of a"
        " cluster that exists**, because CloudFormation would replace it with an empty one. If the cluster is not"
        " nested, choose a shorter name for its stack.",
    ),
    Advice(
        (
            "role/etcd-resize…no identity-based policy allows the iam:CreateRole action",
            "role/etcd-resize…no identity-based policy allows the iam:AttachRolePolicy action",
        ),
        "The service role creates only roles with its permissions boundary, so check whether the stack's parameter"
        " `PermissionsBoundary` is missing. `etcd-resize deploy` adds it. With `sam`, take the parameters from"
        " `etcd-resize samconfig`. If the stack has the boundary already, check that its name begins with the role's"
        " prefix, and run `etcd-resize role`.",
        deletion_step="After a failed first deploy, `sam` needs `etcd-resize delete` before the next one.",
    ),
    Advice(
        ("S3 error: Access Denied", "Your access has been denied by S3"),
        "The uploaded templates or code are gone, or the service role may not read them. If they are gone,"
        f" {_UPLOAD_LINK}. Otherwise, upload them to the place that `etcd-resize"
        " samconfig` prints, or [name your own bucket](security.md#extend-the-service-role) in the role.",
    ),
    Advice(
        ("is not authorized…AwsSamAutoDependencyLayerNestedStack",),
        "`sam sync` adds layers of its own, and is not meant for a stack that holds data. Do not extend the service"
        " role for it. Run `sam build`, and then `sam deploy`.",
    ),
    Advice(
        ("role/etcd-resize/",),
        "The service role lacks a permission. Run `etcd-resize role`, and repeat the change. If the role was up"
        f" to date, {_GRANT_LINK}, and please report the message.",
        command="etcd-resize role",
        is_denial=True,
        suspects_outdated_role=True,
    ),
    Advice(
        ("role/etcd-resize-…/AWSCloudFormation",),
        "A [service role with a prefix](security.md#a-service-role-for-one-prefix) reaches only the resources of its"
        " own stacks. Check that the stack's name begins with the prefix, and that `RolePrefix` and"
        " `PermissionsBoundary` have the values that `etcd-resize samconfig` prints. If they do, run"
        f" `etcd-resize role`, and repeat the change. If that fails, too, {_GRANT_LINK}.",
        is_denial=True,
        suspects_outdated_role=True,
    ),
    Advice(
        ("security token included in the request is expired",),
        "Your credentials expired before CloudFormation had finished. Sign in again. If a rollback has failed,"
        " continue it. Then repeat the change with credentials that last longer, or with"
        " [a service role](security.md#the-service-role). For a new stack, `etcd-resize role` creates one. An existing"
        " stack that is not nested needs `etcd-resize role --whole-account`, whose role reaches other workloads'"
        " secrets and buckets.",
    ),
    Advice(
        ("No changes to deploy",),
        "Nothing differs, or a parameter is misspelled: `sam` ignores unknown names."
        " `etcd-resize deploy` reports them.",
    ),
    Advice(
        ("Rate exceeded", "PriorRequestNotComplete", "still processing a prior request"),
        "AWS limits the rate of changes. Deploy again. If replacing all members keeps failing,"
        " replace one at a time, as with `etcd-resize replace etcd-1`.",
    ),
    Advice(
        ("not supported in your requested Availability Zone",),
        "Choose other `SubnetIds`: `etcd-resize vpc --instance-type TYPE` prints those that have this type. Repeat"
        " the change with the printed parameters. For a new VPC of `network.yaml`, add"
        " `$(etcd-resize vpc --zones)` to the parameters.",
    ),
    Advice(
        ("does not match the architecture",),
        "`ImageId` and `InstanceType` need the same processor architecture.",
    ),
    Advice(
        ("instance type is not eligible for Free Tier",),
        "AWS's Free plan launches only a few instance types, such as `t4g.small`, or `t3.small` with an amd64 image."
        " Set one of these as `InstanceType`, or upgrade to the paid plan.",
    ),
    Advice(
        ("image is not eligible for Free Tier",),
        "AWS's Free plan cannot launch this image. Choose another `ImageId`, or upgrade to the paid plan.",
    ),
    Advice(
        ("subnets contain availability zone Lambda doesn't support",),
        "Choose `SubnetIds` in other availability zones. For a new VPC of `network.yaml`, add `$(etcd-resize vpc"
        " --zones)` to the parameters.",
    ),
    Advice(
        ("sufficient … capacity in the Availability Zone",),
        "The zone lacks capacity for this instance type. Try again later, choose another `InstanceType`, which"
        " can [replace all members](../guides/replacing.md#change-the-instance-type-or-the-disk-size), or"
        " [send only the new instance to another zone](../guides/resizing.md#a-zone-has-no-capacity), which changes"
        " `SubnetIds`.",
    ),
    Advice(
        ("InsufficientFreeAddressesInSubnet", "enough free addresses", "sufficient free Ipv4 addresses"),
        "A subnet has no free IP address. Free some, or put another subnet in its place in `SubnetIds`, and add that"
        " subnet's route table to `RouteTableIds` if the stack creates the S3 endpoint. Keep the order of the list,"
        " because each member whose subnet changes is replaced. For a growth,"
        " [a longer list](../guides/resizing.md#a-zone-has-no-capacity) moves only the new member.",
    ),
    Advice(
        (
            "TemplateURL must reference a valid S3 object",
            "S3 error: The specified … does not exist",
            "S3 Error Code: NoSuchKey",
            "S3 Error Code: NoSuchBucket",
        ),
        f"An uploaded template or a function's code is gone, so {_UPLOAD_LINK} before you repeat the change. If your"
        " own template nests the release by URL, run its `upload.sh` with the bucket of that URL. `sam deploy`"
        " uploads only what it has built. For a cluster that is not nested, `etcd-resize deploy` uploads the release,"
        " too. If the rollback has failed, run `etcd-resize repair` before you deploy.",
    ),
    Advice(
        (
            "Function not found",
            "Layer version … does not exist",
            "does not exist or is not attachable",
            "is in DELETE_… state and can not be updated",
        ),
        "Somebody has deleted [a part of the stack](../incidents/deleted-resources.md). Run `etcd-resize repair`.",
        needs_intact_stack=True,
        applies_at_runtime=True,
    ),
    Advice(
        ("KMS.DisabledException", "KMS.KMSInvalidStateException"),
        "The [KMS key in the message is unusable](../incidents/failed-snapshot.md#kms-key-is-unusable). If it is"
        " pending deletion, first run `aws kms cancel-key-deletion --key-id KEY`. Enable it with"
        " `aws kms enable-key --key-id KEY`.",
        is_about_key=True,
        applies_at_runtime=True,
    ),
    Advice(
        ("NoSuchHostedZone",),
        "`HostedZoneId` is wrong, or somebody has deleted the zone. Run `etcd-resize status`.",
    ),
    Advice(
        ("'MemorySize' value failed to satisfy constraint",),
        "Your account limits the memory of Lambda functions to the number in the message. Deploy again with"
        " `SnapshotCheckMemory=512` and `ProxyMemory=512`, or with that number. If your snapshots need more, ask AWS"
        " Support to raise the limit, which Service Quotas does not show.",
    ),
    Advice(
        ("TooManyRequestsException",),
        "The account's limit of concurrent Lambda executions is too low. In Service Quotas, choose AWS Lambda and"
        " **Concurrent executions**.",
        applies_at_runtime=True,
    ),
    Advice(
        ("ENILimitReachedException", "SubnetIPAddressLimitReachedException"),
        "Lambda cannot connect a function to the VPC. Delete unused network interfaces in the stack's subnets, or"
        " raise the quota **Network interfaces per Region** of Amazon VPC.",
        applies_at_runtime=True,
    ),
    Advice(
        (
            *("EC2ThrottledException", "EC2UnexpectedException", "NotReadyException"),
            *("CodeArtifactUserPendingException", "invoke…ResourceConflictException"),
        ),
        "Lambda cannot start the function yet. Try again in a few minutes.",
        applies_at_runtime=True,
    ),
    Advice(
        ("is smaller than snapshot",),
        "The image needs a larger volume. Repeat the update with the `VolumeSize` that the message names.",
    ),
    Advice(
        ("InvalidKMSKey", "KMS key provided is in an incorrect state", "Client error on launch"),
        "EC2 cannot encrypt the volume. If your account's default key for EBS is your own KMS key, enable"
        " it. In its policy, allow the stack's service role `kms:CreateGrant`, `kms:Decrypt`, `kms:DescribeKey`,"
        " `kms:GenerateDataKeyWithoutPlaintext` and `kms:ReEncrypt*`. The same holds for the key of an encrypted"
        " image. If the key belongs to another account, [the role needs a grant, too]"
        "(../incidents/missing-permission.md#use-an-ebs-key-of-another-account).",
    ),
    Advice(
        ("is not a valid tag key. Tag keys must match pattern",),
        "EC2 refuses such a key if the instance metadata includes the tags, which a default of your account can turn"
        " on. Have an administrator turn that default off, or remove the tag, and then repeat the change."
        " `etcd-resize deploy --tag 'KEY='` removes the tag. If a member is dead, give this option to"
        " `etcd-resize replace` instead.",
    ),
    Advice(
        ("Unable to fetch parameters",),
        "`ImageId` must name an SSM parameter in this region. If you have deleted it, `etcd-resize"
        " repair` creates it again. Or deploy with another `ImageId`.",
    ),
    Advice(
        ("is in ROLLBACK_COMPLETE state and can not be updated",),
        "The first deploy of the stack in the message failed. Correct what `etcd-resize why` reports for it.",
        deletion_step="If it is the cluster's own stack, then run `etcd-resize delete` and `sam deploy`. Without sam,"
        " repeat `etcd-resize deploy`.",
    ),
    Advice(
        ("PendingVerification", "request for accessing resources in this region is being validated"),
        "AWS verifies a new account before its first instance in a region. Wait for AWS's e-mail, which can take"
        " hours, and deploy again.",
    ),
    Advice(
        ("account is currently blocked",),
        "AWS lets your account start no instance in this region. Ask AWS Support to verify the account, and deploy"
        " again.",
    ),
    Advice(
        ("VolumeLimitExceeded",),
        "Your account has reached its quota of EBS storage. Delete unused volumes, or raise the quota: in Service"
        " Quotas, choose Amazon EBS.",
    ),
    Advice(
        ("AWS::Logs::LogGroup…already exists", "/aws/lambda/…already exists"),
        "The log group may be left from an earlier stack of this name. If no stack uses it, and you do not need its"
        " logs, delete it in the CloudWatch console. Otherwise, or if a policy forbids that, give the new stack another"
        " name.",
    ),
    Advice(
        (
            "s3:PutObject…explicit deny in a service control policy",
            "s3:PutObject…explicit deny in a resource control policy",
        ),
        "Your organization forbids this upload, and no grant overrides that. Its policy may demand an encryption"
        " header, which most of the stack's uploads lack. Ask its administrator to [exempt the stack's roles by a"
        " pattern](../incidents/missing-permission.md#exempt-the-roles-from-a-policy), because each creation gives"
        " them new names.",
        is_denial=True,
    ),
    Advice(
        (
            "explicit deny in a service control policy",
            "explicit deny in a resource control policy",
            "because no service control policy allows",
        ),
        f"Your organization forbids this call, and no grant overrides that. Ask its administrator to {_GRANT_LINK}."
        " If new stacks need a region or tags, add `--region` or `--tag NAME=VALUE` to `etcd-resize role` and"
        " `etcd-resize deploy`. With sam, list them as `tags` in `samconfig.toml`, because sam removes all others.",
        is_denial=True,
    ),
    Advice(
        (
            "is not authorized to",
            "You are not authorized",
            "Access denied for operation",
            "ErrorCode: AccessDenied",
        ),
        f"AWS has denied a call, so {_GRANT_LINK}. Unless the message names another role, the caller is the stack's"
        " service role, or you if it has none.",
        is_fallback=True,
        is_denial=True,
    ),
    TAGGING_ADVICE,
    KEY_LOCKOUT_ADVICE,
    Advice(
        ("assumed-role/…kms:…because no resource-based policy allows the kms:",),
        "The policy of this KMS key does not allow the call, and no grant to a role overrides that."
        " [Allow the action in the key's policy](../incidents/missing-permission.md#grant-an-action-on-a-key).",
        is_denial=True,
    ),
    Advice(
        ("does not have permissions to call",),
        f"The function's own role or its boundary lacks this permission, so {_GRANT_LINK}.",
        is_denial=True,
    ),
    Advice(
        ("the UserData…HTTP Error 403", "could not install etcd…amazonaws.com…HTTP Error 403"),
        "S3 has denied a new instance a download. It needs `s3:GetObject` for `ProviderRole`, also in the policy of the"
        f" VPC's S3 endpoint, so {_GRANT_LINK}.",
        is_fallback=True,
        is_denial=True,
    ),
    Advice(
        ("Invalid BASE64 encoding of user data",),
        "Your own template uses only the start of a member's UserData. [Add the other"
        " parts](custom-resources.md#long-userdata).",
    ),
    Advice(
        ("Update of resource type is not permitted",),
        "You deployed another template over a stack. For a stack of an [example](../../examples/README.md), build"
        " that example, then add `--config-env example` to `sam deploy`. For any other stack, run `sam build`,"
        " then `sam deploy` without this option. If the message names `HealthRole`, the stack must first be"
        " [updated in a separate step](../guides/upgrading.md#older-releases).",
    ),
    Advice(
        ("Validation failed with", "AWS::EarlyValidation"),
        "CloudFormation refused the template. If `etcd-resize why` has no reason, update the AWS CLI.",
    ),
    Advice(
        ("VcpuLimitExceeded", "more vCPU capacity than your current vCPU limit"),
        "A `t4g.small` has two vCPUs, and a new account can have five. If the first deploy failed, deploy with"
        " `ClusterSize=1`, or on the paid plan with `InstanceType=c6g.medium`."
        " If a growth failed, choose a smaller `ClusterSize`."
        " A replacement runs both instances, so replace one member at a time. Or request twice the vCPUs of the"
        " planned size: in Service Quotas, choose Amazon EC2 and **Running On-Demand Standard instances**.",
    ),
)
