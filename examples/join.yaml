AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: >-
  More members for an etcd cluster without TLS that is already there. The security group of that cluster is opened to the
  newcomers before the first of them joins; its own members and keys are not touched.

Parameters:
  ClusterSize:
    Type: Number
    Default: 1
    AllowedValues: [1, 2, 3, 4, 5, 6, 7]
    Description: How many members to add. To remove them again, delete this stack.
  ClusterName:
    Type: String
    Default: more
    Description: >-
      The name of the new members. With the name more, they are called more-1, more-2 and so on. No member of the cluster
      can have such a name.
  ExistingEndpoints:
    Type: String
    Description: The client URLs of the existing cluster, like http://10.0.0.5:2379,http://10.0.0.6:2379
  ExistingSecurityGroupId:
    Type: AWS::EC2::SecurityGroup::Id
    Description: The security group of the existing members. This stack opens it to the new ones.
  AutoCompactionRetention:
    Type: String
    MinLength: 1
    Description: The period of history that the existing members keep, like 8h, or 0 if they keep all of it.
  VpcId:
    Type: AWS::EC2::VPC::Id
    Description: The VPC in which the members run.
  SubnetIds:
    Type: List<AWS::EC2::Subnet::Id>
    Description: One to seven subnets. Do not change their order later, because that replaces members.
  NewcomersRange:
    Type: String
    AllowedPattern: '[0-9]{1,3}(\.[0-9]{1,3}){3}/[0-9]{1,2}'
    ConstraintDescription: must be a range of addresses like 10.0.0.0/16
    Description: The addresses of these subnets. The existing members let them in.
  RouteTableIds:
    Type: CommaDelimitedList
    Default: ''
    Description: >-
      The route tables of these subnets, for a gateway endpoint to S3. Leave this empty if the subnets already reach S3.
  ClientCidr:
    Type: String
    Default: ''
    Description: The addresses from which clients can reach the members at port 2379. They need no certificate.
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

  NewcomersReachMembers:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      GroupId: !Ref ExistingSecurityGroupId
      Description: !Sub The members and the function of ${AWS::StackName}
      IpProtocol: tcp
      FromPort: 2379
      ToPort: 2380
      CidrIp: !Ref NewcomersRange

  Etcd:
    Type: AWS::CloudFormation::Stack
    DependsOn: NewcomersReachMembers # The rule must stay until the new members have left.
    Properties:
      TemplateURL: ../template.yaml
      Parameters:
        ClusterSize: !Ref ClusterSize
        ClusterName: !Ref ClusterName
        ExistingEndpoints: !Ref ExistingEndpoints
        ExistingSecurityGroupId: !Ref ExistingSecurityGroupId
        Tls: 'off'
        VpcId: !Ref VpcId
        SubnetIds: !Join [',', !Ref SubnetIds]
        RouteTableIds: !Join [',', !Ref RouteTableIds]
        ClientCidr: !Ref ClientCidr
        PermissionsBoundary: !Ref PermissionsBoundary
        Domain: !Sub '${AWS::StackName}.internal' # The default would contain the nested stack's name.
        AutoCompactionRetention: !Ref AutoCompactionRetention
        AlarmEmail: '' # Put the address for the alarms here, like on-call@example.com.

  Snapshots: # template.yaml uses this logical ID for a bucket, so CloudFormation refuses to update its stacks with this template.
    Type: AWS::CloudFormation::WaitConditionHandle

Outputs:
  ClientEndpoints:
    Description: Client URLs of the cluster, old members and new, for ETCDCTL_ENDPOINTS.
    Value: !GetAtt Etcd.Outputs.ClientEndpoints
  MemberList:
    Description: The members after the last resize.
    Value: !GetAtt Etcd.Outputs.MemberList
