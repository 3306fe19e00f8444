AWSTemplateFormatVersion: '2010-09-09'
Description: >-
  EC2 resources that `make aws-trial` creates with the service role, and removes at once. The stack is deleted when EC2
  no longer lists them.

Parameters:
  ImageId: {Type: 'AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>'}
  InstanceType: {Type: String}
  RoleArn: {Type: String}
  RootDevice: {Type: String}
  SubnetId: {Type: AWS::EC2::Subnet::Id}
  VpcId: {Type: AWS::EC2::VPC::Id}

Resources:
  VolumeKey:
    Type: AWS::KMS::Key
    Properties:
      EnableKeyRotation: true
      PendingWindowInDays: 7
      KeyPolicy:
        Version: '2012-10-17'
        Statement:
          - Effect: Allow # Leaves the key's use to IAM, where the role's condition on kms:ViaService decides.
            Principal: {AWS: !Sub 'arn:${AWS::Partition}:iam::${AWS::AccountId}:root'}
            Action: kms:*
            Resource: '*'
          - Effect: Allow
            Principal: {AWS: !Ref RoleArn}
            Action: [kms:DescribeKey, kms:EnableKeyRotation, 'kms:Get*', 'kms:List*', kms:PutKeyPolicy, kms:ScheduleKeyDeletion]
            Resource: '*'
  Instance:
    Type: AWS::EC2::Instance
    Properties:
      ImageId: !Ref ImageId
      InstanceType: !Ref InstanceType
      MetadataOptions: {HttpTokens: required}
      NetworkInterfaces: [{DeviceIndex: '0', SubnetId: !Ref SubnetId, AssociatePublicIpAddress: false}]
      BlockDeviceMappings: [{DeviceName: !Ref RootDevice, Ebs: {Encrypted: true, KmsKeyId: !Ref VolumeKey}}]
  NetworkInterface:
    Type: AWS::EC2::NetworkInterface
    Properties:
      SubnetId: !Ref SubnetId
  SecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: An unused group that make aws-trial deletes
      VpcId: !Ref VpcId
