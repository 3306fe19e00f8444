"""Provide an etcd cluster as a construct of the AWS CDK. Copy this file into your app."""

from collections.abc import Mapping, Sequence

from aws_cdk import CfnStack, Stack, Token, aws_ec2
from constructs import Construct

MAX_NAME_LENGTH = 37
"""The limit for the stack's name and the logical ID together. Both become a part of the Lambda functions' names."""
MIN_ZONES = 3
"""With fewer zones, one of them has at least half of the members."""


class EtcdCluster(Construct):
    """An etcd cluster in a nested stack. You can rename this construct, or move it within its stack."""

    endpoint: str
    """The URL for the clients, which a resize does not change. Other stacks can use it."""
    stack_id: str
    """The ID of the nested stack, for ``etcd-resize --stack``."""

    def __init__(  # noqa: PLR0913 - a construct takes its properties as keyword arguments
        self,
        scope: Construct,
        construct_id: str,
        *,
        template_url: str,
        size: int,
        domain: str,
        vpc: aws_ec2.IVpc,
        vpc_subnets: aws_ec2.SubnetSelection,
        clients: aws_ec2.ISecurityGroup,
        logical_id: str = "Etcd",
        parameters: Mapping[str, str] | None = None,
    ) -> None:
        """Add the cluster to the stack of ``scope``, or raise ValueError if an argument does not fit.

        ``template_url`` is the URL that the release's ``upload.sh`` has printed, and ``parameters`` has further
        parameters of that template. Never change ``logical_id``, because CloudFormation would replace the cluster
        with an empty one. As long as ``domain`` stays the same, such an update fails instead.
        """
        super().__init__(scope, construct_id)
        _validate_name(Stack.of(self), logical_id)
        _validate_domain(domain)

        selected = _select_subnets(vpc, vpc_subnets)
        subnets = _keep_first_subnet_per_zone(selected.subnets)
        # Until the CDK has looked up an existing VPC, it runs the app with placeholders for the subnets.
        if not selected.is_pending_lookup:
            _validate_zones(size, subnets)

        own_parameters = {
            "ClusterSize": str(size),
            "Domain": domain,
            "VpcId": vpc.vpc_id,
            "SubnetIds": ",".join(subnet.subnet_id for subnet in subnets),
            "RouteTableIds": ",".join(_list_route_tables(subnets)),
            "ClientSecurityGroupId": clients.security_group_id,
        }
        parameters = parameters or {}
        if repeated := sorted(own_parameters.keys() & parameters.keys()):
            raise ValueError(f"Remove {', '.join(repeated)} from parameters, and use the other arguments.")

        nested = CfnStack(
            self, "Stack", template_url=template_url, parameters={**own_parameters, **parameters}
        )
        # By default, the logical ID is derived from the construct's path.
        nested.override_logical_id(logical_id)
        # The routes must outlive the cluster, whose deletion uploads a last snapshot to S3.
        nested.node.add_dependency(vpc, *subnets)

        # The output ClientEndpoints changes with the size. If another stack imported it, each resize would roll back.
        scheme = "http" if parameters.get("Tls") == "off" else "https"
        self.endpoint = f"{scheme}://{domain}:2379"
        self.stack_id = nested.ref


def _select_subnets(vpc: aws_ec2.IVpc, selection: aws_ec2.SubnetSelection) -> aws_ec2.SelectedSubnets:
    """Return the subnets of a selection. In Python, the CDK accepts it only as keyword arguments."""
    return vpc.select_subnets(
        availability_zones=selection.availability_zones,
        subnet_filters=selection.subnet_filters,
        subnet_group_name=selection.subnet_group_name,
        subnet_type=selection.subnet_type,
        subnets=selection.subnets,
    )


def _keep_first_subnet_per_zone(subnets: Sequence[aws_ec2.ISubnet]) -> list[aws_ec2.ISubnet]:
    """Return one subnet for each zone, so that the members, which take the subnets in turn, are spread evenly."""
    subnets_by_zone: dict[str, aws_ec2.ISubnet] = {}
    for subnet in subnets:
        subnets_by_zone.setdefault(subnet.availability_zone, subnet)
    return list(subnets_by_zone.values())


def _list_route_tables(subnets: Sequence[aws_ec2.ISubnet]) -> list[str]:
    """Return the IDs of the subnets' route tables, each of them once."""
    try:
        table_ids = [subnet.route_table.route_table_id for subnet in subnets]
    except RuntimeError as error:
        raise ValueError("Import the subnets with their route table IDs, or use Vpc.from_lookup.") from error
    return list(dict.fromkeys(table_ids))


def _validate_zones(size: int, subnets: Sequence[aws_ec2.ISubnet]) -> None:
    """Raise ValueError if the loss of one zone would cost a quorum that three zones could keep."""
    if size >= MIN_ZONES and len(subnets) < MIN_ZONES:
        raise ValueError(
            f"{size} members need subnets in {MIN_ZONES} availability zones, but vpc_subnets has {len(subnets)}."
            " Select subnets in more zones. A new VPC has them only with max_azs=3, in a stack whose env has an"
            " account and a region."
        )


def _validate_name(stack: Stack, logical_id: str) -> None:
    """Raise ValueError if the names of the cluster's Lambda functions could be too long."""
    if Token.is_unresolved(stack.stack_name):
        raise ValueError("The name of a NestedStack can be too long. Put the cluster into a top-level Stack.")

    length = len(stack.stack_name) + len(logical_id)
    if length > MAX_NAME_LENGTH:
        raise ValueError(
            f"The stack's name {stack.stack_name} and the logical ID {logical_id} have {length} characters together,"
            f" but at most {MAX_NAME_LENGTH} fit. Choose a shorter logical_id, or a stack with a shorter name."
        )


def _validate_domain(domain: str) -> None:
    """Raise ValueError unless the domain can be the host of the endpoint."""
    if "." not in domain and not Token.is_unresolved(domain):
        raise ValueError(f"The domain must be a DNS name with a dot, like etcd.internal, but is {domain!r}.")
