AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: >-
  An etcd cluster and the VPC that it runs in, in one stack. Both are created and deleted together.

Parameters:
  ClusterSize:
    Type: Number
    Default: 3
    AllowedValues: [1, 2, 3, 4, 5, 6, 7]
    Description: The number of members. This is the one number that you change.
  Members:
    Type: String
    Default: blue
    Description: Change this to the other marker, blue or green, to replace all members.
  Range:
    Type: String
    Default: 10.0.0.0/20
    AllowedPattern: '[0-9]{1,3}(\.[0-9]{1,3}){3}/(1[6-9]|20)'
    ConstraintDescription: must be a private range with a size from /16 to /20, like 10.0.0.0/20
    Description: The addresses of the VPC. You cannot change this later.
  Zones:
    Type: String
    Default: ''
    Description: >-
      Three availability zones, with commas between them. If this is empty, they are the first ones by name, which may lack
      the instance type: etcd-resize vpc --zones prints good ones. You cannot change this later.
  NatGateway:
    Type: String
    Default: 'on'
    AllowedValues: ['on', 'off']
    Description: Whether the VPC gets a NAT gateway. The cluster needs none.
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

  Network:
    Type: AWS::CloudFormation::Stack
    Properties:
      TemplateURL: ../network.yaml
      Parameters: {Range: !Ref Range, NatGateway: !Ref NatGateway, Zones: !Ref Zones}

  Etcd: # Created after the network, and deleted before it.
    Type: AWS::CloudFormation::Stack
    Properties:
      TemplateURL: ../template.yaml
      Parameters:
        ClusterSize: !Ref ClusterSize
        Members: !Ref Members
        VpcId: !GetAtt Network.Outputs.VpcId
        SubnetIds: !GetAtt Network.Outputs.SubnetIds
        ClientCidr: !Ref Range
        PermissionsBoundary: !Ref PermissionsBoundary
        Domain: !Sub '${AWS::StackName}.internal' # The default would contain the nested stack's name.
        AlarmEmail: '' # Put the address for the alarms here, like on-call@example.com.

  Snapshots: # template.yaml uses this logical ID for a bucket, so CloudFormation refuses to update its stacks with this template.
    Type: AWS::CloudFormation::WaitConditionHandle

Outputs:
  ClientEndpoints:
    Description: Client URLs of the cluster, for ETCDCTL_ENDPOINTS; reached from within the VPC.
    Value: !GetAtt Etcd.Outputs.ClientEndpoints
  ClientBundleCommand:
    Description: How to fetch what a client shows the cluster.
    Value: !GetAtt Etcd.Outputs.ClientBundleCommand
  VpcId:
    Description: The VPC, for what shall use the cluster.
    Value: !GetAtt Network.Outputs.VpcId
