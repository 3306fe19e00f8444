AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: >-
  An etcd cluster without TLS, for a network that you trust, in your own VPC. Whoever has the security group of its clients
  reaches it, and nobody else.

Parameters:
  ClusterSize:
    Type: Number
    Default: 3
    AllowedValues: [1, 2, 3, 4, 5, 6, 7]
    Description: The number of members. This is the one number that you change.
  VpcId:
    Type: AWS::EC2::VPC::Id
    Description: The VPC in which the members run.
  SubnetIds:
    Type: List<AWS::EC2::Subnet::Id>
    Description: One to seven subnets. Do not change their order later, because that replaces members.
  RouteTableIds:
    Type: CommaDelimitedList
    Default: ''
    Description: >-
      The route tables of these subnets, for a gateway endpoint to S3. Leave this empty if the subnets already reach S3.
  PermissionsBoundary:
    Type: String
    Default: ''
    Description: >-
      The permissions boundary of the cluster's functions, which the service role demands. etcd-resize vpc prints it.

Conditions:
  Never: !Equals [!Ref AWS::StackName, '']

Resources:
  Uploads: # Names a bucket that cannot exist. `sam delete` looks there, and so keeps the files that other stacks use.
    Type: AWS::ApiGateway::RestApi
    Condition: Never
    Properties:
      BodyS3Location: {Bucket: amzn-s3-demo-none, Key: other-stacks-may-need-the-uploads}

  Clients:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: !Sub Clients of the etcd cluster of ${AWS::StackName}
      VpcId: !Ref VpcId

  Etcd:
    Type: AWS::CloudFormation::Stack
    Properties:
      TemplateURL: ../template.yaml
      Parameters:
        ClusterSize: !Ref ClusterSize
        Tls: 'off' # This cannot be changed later.
        VpcId: !Ref VpcId
        SubnetIds: !Join [',', !Ref SubnetIds]
        RouteTableIds: !Join [',', !Ref RouteTableIds]
        ClientSecurityGroupId: !Ref Clients
        PermissionsBoundary: !Ref PermissionsBoundary
        Domain: !Sub '${AWS::StackName}.internal' # The default would contain the nested stack's name.
        AlarmEmail: '' # Put the address for the alarms here, like on-call@example.com.

  Snapshots: # template.yaml uses this logical ID for a bucket, so CloudFormation refuses to update its stacks with this template.
    Type: AWS::CloudFormation::WaitConditionHandle

Outputs:
  ClientEndpoints:
    Description: Client URLs of the cluster, for ETCDCTL_ENDPOINTS.
    Value: !GetAtt Etcd.Outputs.ClientEndpoints
  ClientSecurityGroupId:
    Description: The security group to give to what uses the cluster.
    Value: !Ref Clients
  MemberSecurityGroupId:
    Description: Security group of the members.
    Value: !GetAtt Etcd.Outputs.MemberSecurityGroupId
