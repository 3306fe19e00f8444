AWSTemplateFormatVersion: '2010-09-09'
Description: An empty VPC, which `make aws-trial` associates with the cluster's hosted zone by hand.

Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties: {CidrBlock: 10.255.255.0/28, EnableDnsHostnames: true}

Outputs:
  VpcId: {Value: !Ref Vpc}
