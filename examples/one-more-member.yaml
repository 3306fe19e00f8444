AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: >-
  One more member for the cluster of a stack of template.yaml, by the function of that stack. Deleting this stack takes the
  member out again; it never touches the members of the other stack.

Parameters:
  Provider:
    Type: String
    Description: The output Provider of the cluster's stack.
  ClusterName:
    Type: String
    Default: etcd
    Description: The ClusterName of the cluster's stack.
  ClientEndpoints:
    Type: String
    Description: The output ClientEndpoints of the cluster's stack.
  MemberSecurityGroupId:
    Type: AWS::EC2::SecurityGroup::Id
    Description: The output MemberSecurityGroupId of the cluster's stack.
  SubnetId:
    Type: AWS::EC2::Subnet::Id
    Description: A subnet that reaches the other members.
  AutoCompactionRetention:
    Type: String
    MinLength: 1
    Description: The value of AutoCompactionRetention in the cluster's stack, or 1h if that is empty.
  Tls:
    Type: String
    Default: 'on'
    AllowedValues: ['on', 'off']
    Description: The value of Tls in the cluster's stack.
  EtcdUser:
    Type: String
    Default: ''
    Description: The value of EtcdUser in the cluster's stack. Without TLS, a cluster with users needs it.
  EtcdPasswordSecret:
    Type: String
    Default: ''
    Description: The value of EtcdPasswordSecret in the cluster's stack.
  Domain:
    Type: String
    Default: ''
    Description: The output Domain of the cluster's stack. Leave this empty if it has none.
  HostedZoneId:
    Type: String
    Default: ''
    Description: The output HostedZoneId of the cluster's stack. Leave this empty if it has none.
  ImageId:
    Type: AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>
    Default: /aws/service/debian/release/13/latest/arm64
    Description: The SSM parameter that names the image of the instance.
  InstanceType:
    Type: String
    Default: t4g.small
    Description: The type of the instance. It must have the CPU architecture of the image.
  Colour:
    Type: String
    Default: blue
    AllowedValues: [blue, green]
    Description: Change this to the other marker, blue or green, to replace the member.

Conditions:
  Never: !Equals [!Ref AWS::StackName, '']

Resources:
  Uploads: # Names a bucket that cannot exist. `sam delete` looks there, and so keeps the files that other stacks use.
    Type: AWS::ApiGateway::RestApi
    Condition: Never
    Properties:
      BodyS3Location: {Bucket: amzn-s3-demo-none, Key: other-stacks-may-need-the-uploads}

  Settings: # A setting that a later release adds has a default, and can be omitted.
    Type: Custom::EtcdSettings
    Properties:
      ServiceToken: !Ref Provider
      ServiceTimeout: 930
      Release: 0.22.0 # The release of this project, as in template.yaml.
      ClusterName: !Ref ClusterName
      ClusterSize: 1
      ExistingEndpoints: !Ref ClientEndpoints
      Tls: !Ref Tls
      TlsAuthorities: 1
      ExistingTlsBucketKey: ''
      EtcdUser: !Ref EtcdUser
      EtcdPasswordSecret: !Ref EtcdPasswordSecret
      Domain: !Ref Domain
      HostedZoneId: !Ref HostedZoneId
      ImageId: !Ref ImageId
      InstanceType: !Ref InstanceType
      VolumeSize: 20
      Dialect: cloud-init
      BaseUserData: ''
      EtcdVersion: ''
      EtcdRelease: ''
      EtcdImage: ''
      AutoCompactionMode: periodic
      AutoCompactionRetention: !Ref AutoCompactionRetention
      QuotaBackendBytes: 2147483648
      HeartbeatMilliseconds: 100
      ElectionMilliseconds: 1000
      MaxRequestBytes: 1572864
      Prometheus: 'off'
      PublicAddresses: 'off' # on, if SubnetId gives public addresses, and the member gets its etcd from the internet
      RestoreFrom: ''
      RestoreLeases: auto
      SnapshotCopyBucket: ''
      ProtectMachines: true
      StabilizationSeconds: 5
      TimeoutSeconds: 600

  Member: # for a second one, copy this with another MemberName, and add it to the list of Cluster
    Type: AWS::CloudFormation::Stack
    Properties:
      TemplateURL: ../member.yaml
      Parameters:
        Provider: !Ref Provider
        Settings: !Ref Settings
        ClusterName: !Ref ClusterName
        MemberName: !Ref AWS::StackName
        Colour: !Ref Colour
        SubnetId: !Ref SubnetId
        SecurityGroupId: !Ref MemberSecurityGroupId
        Domain: !GetAtt Settings.Domain
        HostedZoneId: !Ref HostedZoneId
        Tls: !Ref Tls

  Cluster:
    Type: Custom::EtcdCluster
    Properties:
      # the value of Provider. Because this is an import, CloudFormation does not delete the stack of the function first
      ServiceToken: !ImportValue {'Fn::Select': [6, !Split [':', !Ref Provider]]}
      ServiceTimeout: 3600
      ClusterName: !Ref ClusterName
      SettingsDigest: !GetAtt Settings.Digest
      Members: [!GetAtt Member.Outputs.Listed]

  Snapshots: # template.yaml uses this logical ID for a bucket, so CloudFormation refuses to update its stacks with this template.
    Type: AWS::CloudFormation::WaitConditionHandle

  Etcd: # The corresponding guard for the other examples, which use this logical ID for their cluster.
    Type: AWS::CloudFormation::WaitConditionHandle

Outputs:
  MemberList:
    Description: The members of the whole cluster.
    Value: !GetAtt Cluster.MemberList
