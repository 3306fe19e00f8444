"""Define a stack with a VPC, a security group for the clients, and an etcd cluster."""

import os

from aws_cdk import App, CfnOutput, Environment, Stack, aws_ec2
from etcd_cluster import EtcdCluster

app = App()

# Without an account and a region, the CDK gives the VPC only two zones.
environment = Environment(account=os.getenv("CDK_DEFAULT_ACCOUNT"), region=os.getenv("CDK_DEFAULT_REGION"))
stack = Stack(app, "Platform", env=environment)

subnets = aws_ec2.SubnetConfiguration(name="data", subnet_type=aws_ec2.SubnetType.PRIVATE_ISOLATED)
addresses = aws_ec2.IpAddresses.cidr("10.0.0.0/20")
vpc = aws_ec2.Vpc(stack, "Vpc", ip_addresses=addresses, max_azs=3, subnet_configuration=[subnets])
clients = aws_ec2.SecurityGroup(stack, "Clients", vpc=vpc)

cluster = EtcdCluster(
    stack,
    "Database",
    template_url=app.node.get_context("etcdTemplateUrl"),
    size=3,
    domain="etcd.platform.internal",
    vpc=vpc,
    vpc_subnets=aws_ec2.SubnetSelection(subnet_group_name="data"),
    clients=clients,
    parameters={
        "AlarmEmail": "",  # Put the address for the alarms here, like on-call@example.com.
    },
)

CfnOutput(stack, "EtcdEndpoint", value=cluster.endpoint)
CfnOutput(stack, "EtcdStack", value=cluster.stack_id, description="The value for etcd-resize --stack.")

app.synth()
