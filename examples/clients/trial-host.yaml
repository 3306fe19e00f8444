AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  A host with etcdctl for trying a cluster. It has no IAM role, and accepts SSH from one address.

Parameters:
  VpcId:
    Type: AWS::EC2::VPC::Id
    Description: The VPC of the cluster.
  SubnetIds:
    Type: List<AWS::EC2::Subnet::Id>
    Description: The host runs in the first of these subnets, which must have a route to an internet gateway.
  SshFrom:
    Type: String
    AllowedPattern: '[0-9]{1,3}(\.[0-9]{1,3}){3}'
    ConstraintDescription: must be one IPv4 address, like 203.0.113.7
    Description: The public address of your computer.
  SshKey:
    Type: String
    AllowedPattern: 'ssh-[a-z0-9]+ [A-Za-z0-9+/=]+( [A-Za-z0-9@._-]+)?'
    ConstraintDescription: must be a public key with at most one word as its comment, like ssh-ed25519 AAAAC3Nz trial
    Description: The public key with which the user trial logs in.
  ImageId:
    Type: AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>
    Default: /aws/service/debian/release/13/latest/arm64
    Description: The SSM parameter that contains the ID of the host's image.

Resources:
  # A cluster's stack has a resource of this name and another type, so CloudFormation refuses to update it with this template.
  Cluster:
    Type: AWS::CloudFormation::WaitConditionHandle

  HostGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The trial host for etcd
      VpcId: !Ref VpcId
      SecurityGroupIngress:
        - {Description: SSH from one computer, IpProtocol: tcp, FromPort: 22, ToPort: 22, CidrIp: !Sub '${SshFrom}/32'}

  Host:
    Type: AWS::EC2::Instance
    Metadata:
      checkov:
        skip:
          - id: CKV_AWS_88 # public address
            comment: The host is the user's way into the VPC
    Properties:
      ImageId: !Ref ImageId
      InstanceType: t4g.small
      NetworkInterfaces:
        - DeviceIndex: '0'
          SubnetId: !Select [0, !Ref SubnetIds]
          GroupSet: [!Ref HostGroup]
          AssociatePublicIpAddress: true
      Tags:
        - {Key: Name, Value: !Ref AWS::StackName}
      UserData:
        Fn::Base64: !Sub |
          #cloud-config
          users:
            - name: trial
              shell: /bin/bash
              ssh_authorized_keys: ['${SshKey}']
          packages: [etcd-client]

Outputs:
  Address:
    Description: The public address of the host.
    Value: !GetAtt Host.PublicIp
