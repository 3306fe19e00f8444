AWSTemplateFormatVersion: '2010-09-09'
Description: An instance that `make aws-trial` terminates at once. The stack is deleted when EC2 no longer lists it.

Parameters:
  ImageId: {Type: 'AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>'}
  InstanceType: {Type: String}
  SubnetId: {Type: AWS::EC2::Subnet::Id}

Resources:
  Instance:
    Type: AWS::EC2::Instance
    Properties:
      ImageId: !Ref ImageId
      InstanceType: !Ref InstanceType
      MetadataOptions: {HttpTokens: required}
      NetworkInterfaces: [{DeviceIndex: '0', SubnetId: !Ref SubnetId, AssociatePublicIpAddress: false}]
