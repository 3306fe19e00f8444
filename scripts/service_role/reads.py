"""List the patterns with which the service roles may read the configuration of a stack's resources.

AWS adds a read to a resource's handlers every few months, and a role that lacks it can fail each deployment. A pattern
covers such a read in advance. No pattern may match an action that returns data or secrets, such as objects, log events,
console output or launch templates. tests/scripts/test_read_patterns.py lists every action that the patterns add.

Hosted zones have no patterns, because IAM cannot tell a stack's zone from others. Nested stacks have none, because
their events contain the properties of resources. The patterns for logs are narrow, because a subscription filter and
an account's policy can contain the HTTP headers for another vendor's endpoint. KMS has none, because the policy of
the certificates' key lists exact actions, and IAM can allow no more than that policy does.
"""

from __future__ import annotations

from collections.abc import Mapping

READ_PATTERNS_BY_TYPE: Mapping[str, tuple[str, ...]] = {
    "AWS::CloudWatch::Alarm": ("cloudwatch:DescribeAlarm*", "cloudwatch:List*"),
    "AWS::CloudWatch::Dashboard": ("cloudwatch:GetDashboard*", "cloudwatch:List*"),
    "AWS::Events::Rule": ("events:DescribeRule*", "events:List*"),
    "AWS::IAM::ManagedPolicy": ("iam:GetPolicy*", "iam:ListPolicy*"),
    "AWS::IAM::Role": ("iam:GetRole*", "iam:ListRole*"),
    "AWS::Lambda::Function": ("lambda:Get*Config", "lambda:Get*Policy", "lambda:GetFunction*", "lambda:ListFunction*"),
    "AWS::Logs::LogGroup": ("logs:Get*Policy", "logs:ListTags*"),
    "AWS::S3::Bucket": ("s3:Get*Configuration", "s3:GetBucket*"),
}  # fmt: skip
"""The patterns that are allowed only on the stack's resources of each type."""
UNRESTRICTED_READ_PATTERNS_BY_TYPE: Mapping[str, tuple[str, ...]] = {
    "AWS::EC2::Instance": ("ec2:DescribeInstance*", "ec2:DescribeVolume*"),
    "AWS::EC2::NetworkInterface": ("ec2:DescribeNetworkInterface*",),
    "AWS::EC2::SecurityGroup": ("ec2:DescribeSecurityGroup*",),
    "AWS::Logs::LogGroup": ("logs:DescribeLogGroup*",),
}
"""The patterns that are allowed on all resources, because IAM checks most of their actions without a resource."""
