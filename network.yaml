AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  A VPC for an etcd cluster: three private subnets in three zones, or in two if the account has no more, an endpoint for S3,
  and a NAT gateway if you want one. Only the NAT gateway costs money.

Parameters:
  Range:
    Type: String
    Default: 10.0.0.0/20
    AllowedPattern: '[0-9]{1,3}(\.[0-9]{1,3}){3}/(1[6-9]|20)'
    ConstraintDescription: must be a private range with a size from /16 to /20, like 10.0.0.0/20
    Description: The addresses of the VPC. It gets four subnets with 256 addresses each. You cannot change this later.
  NatGateway:
    Type: String
    Default: 'on'
    AllowedValues: ['on', 'off']
    Description: >-
      Whether the private subnets reach the internet. Members need this only for updates of their operating system, and with
      EtcdVersion=distribution or container images. With off, the VPC costs nothing.
  Zones:
    Type: CommaDelimitedList
    Default: ''
    Description: >-
      The three availability zones of the private subnets, like us-east-1a,us-east-1b,us-east-1d. If this is empty, they are
      the first ones by name, which may lack a service: etcd-resize vpc --zones prints good ones. You cannot change this later.

Conditions:
  FirstZones: !Equals [!Join ['', !Ref Zones], '']
  WithNat: !Equals [!Ref NatGateway, 'on']

Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties:
      CidrBlock: !Ref Range
      EnableDnsSupport: true
      EnableDnsHostnames: true
      Tags: [{Key: Name, Value: !Ref 'AWS::StackName'}]

  # --- Private subnets, for the members and the etcd proxy function ---------------------------------------------------

  Private1:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !If [FirstZones, !Select [0, !GetAZs ''], !Select [0, !Ref Zones]]
      CidrBlock: !Select [1, !Cidr [!Ref Range, 4, 8]]
  Private2:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !If [FirstZones, !Select [1, !GetAZs ''], !Select [1, !Ref Zones]]
      CidrBlock: !Select [2, !Cidr [!Ref Range, 4, 8]]
  Private3:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      # The list of zones is repeated, so that an account with only two zones gets the first one again.
      AvailabilityZone: !If [FirstZones, !Select [2, !Split [',', !Join [',', [!Join [',', !GetAZs ''], !Join [',', !GetAZs '']]]]], !Select [2, !Ref Zones]]
      CidrBlock: !Select [3, !Cidr [!Ref Range, 4, 8]]

  PrivateRoutes:
    Type: AWS::EC2::RouteTable
    Properties: {VpcId: !Ref Vpc}
  PrivateRoutes1:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref Private1, RouteTableId: !Ref PrivateRoutes}
  PrivateRoutes2:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref Private2, RouteTableId: !Ref PrivateRoutes}
  PrivateRoutes3:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref Private3, RouteTableId: !Ref PrivateRoutes}
  WayOut:
    Type: AWS::EC2::Route
    Condition: WithNat
    Properties: {RouteTableId: !Ref PrivateRoutes, DestinationCidrBlock: 0.0.0.0/0, NatGatewayId: !Ref Nat}
  S3Endpoint: # A gateway endpoint costs nothing.
    Type: AWS::EC2::VPCEndpoint
    Properties:
      VpcId: !Ref Vpc
      ServiceName: !Sub com.amazonaws.${AWS::Region}.s3
      RouteTableIds: [!Ref PrivateRoutes]

  # --- The public subnet with the NAT gateway. One is enough, because a running cluster does not need it --------------

  Public:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      AvailabilityZone: !If [FirstZones, !Select [0, !GetAZs ''], !Select [0, !Ref Zones]]
      CidrBlock: !Select [0, !Cidr [!Ref Range, 4, 8]]
  Internet:
    Type: AWS::EC2::InternetGateway
  InternetAttached:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties: {VpcId: !Ref Vpc, InternetGatewayId: !Ref Internet}
  PublicRoutes:
    Type: AWS::EC2::RouteTable
    Properties: {VpcId: !Ref Vpc}
  PublicRoutes1:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: {SubnetId: !Ref Public, RouteTableId: !Ref PublicRoutes}
  ToTheInternet:
    Type: AWS::EC2::Route
    DependsOn: InternetAttached
    Properties: {RouteTableId: !Ref PublicRoutes, DestinationCidrBlock: 0.0.0.0/0, GatewayId: !Ref Internet}
  NatAddress:
    Type: AWS::EC2::EIP
    Condition: WithNat
    DependsOn: InternetAttached
    Properties: {Domain: vpc}
  Nat:
    Type: AWS::EC2::NatGateway
    Condition: WithNat
    DependsOn: [ToTheInternet, PublicRoutes1]
    Properties: {SubnetId: !Ref Public, AllocationId: !GetAtt NatAddress.AllocationId}

  # --- Guards: cluster stacks use these logical IDs for other types. CloudFormation immediately rejects a change of a
  # resource's type, so this template cannot replace theirs and delete their cluster ---

  Etcd:
    Type: AWS::CloudFormation::WaitConditionHandle
  Member:
    Type: AWS::CloudFormation::WaitConditionHandle
  Provider:
    Type: AWS::CloudFormation::WaitConditionHandle

Outputs:
  Parameters:
    Description: To use this VPC, type this after sam deploy --parameter-overrides.
    Value: !Sub VpcId=${Vpc} SubnetIds=${Private1},${Private2},${Private3} ClientCidr=${Range}
  VpcId:
    Description: The VPC.
    Value: !Ref Vpc
  SubnetIds:
    Description: The private subnets, with commas between them.
    Value: !Join [',', [!Ref Private1, !Ref Private2, !Ref Private3]]
