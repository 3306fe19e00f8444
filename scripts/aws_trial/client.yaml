AWSTemplateFormatVersion: '2010-09-09'
Description: What `make aws-trial` asks the cluster with, from inside its VPC.

Parameters:
  Program: {Type: String}
  VpcId: {Type: AWS::EC2::VPC::Id}
  SubnetIds: {Type: List<AWS::EC2::Subnet::Id>}

Resources:
  Group:
    Type: AWS::EC2::SecurityGroup
    DependsOn: Role # Lambda needs it to delete the client's network interfaces
    Properties: {GroupDescription: the client of the trial, VpcId: !Ref VpcId}
  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement: [{Effect: Allow, Principal: {Service: lambda.amazonaws.com}, Action: sts:AssumeRole}]
      Policies:
        - PolicyName: client
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - {Effect: Allow, Action: [logs:CreateLogStream, logs:PutLogEvents], Resource: !GetAtt Log.Arn}
              - Effect: Allow
                Action:
                  - ec2:AssignPrivateIpAddresses
                  - ec2:CreateNetworkInterface
                  - ec2:DeleteNetworkInterface
                  - ec2:DescribeNetworkInterfaces
                  - ec2:DescribeSubnets
                  - ec2:UnassignPrivateIpAddresses
                Resource: '*'
  Log:
    Type: AWS::Logs::LogGroup
    Properties: {RetentionInDays: 1}
  Client:
    Type: AWS::Lambda::Function
    Properties:
      Runtime: python3.13
      Handler: index.handler
      Code: {ZipFile: !Ref Program}
      Role: !GetAtt Role.Arn
      Timeout: 60
      MemorySize: 512
      LoggingConfig: {LogGroup: !Ref Log}
      VpcConfig: {SubnetIds: !Ref SubnetIds, SecurityGroupIds: [!Ref Group]}
  Secret: # The client's response sets NoEcho.
    Type: Custom::Secret
    Properties: {ServiceToken: !GetAtt Client.Arn, ServiceTimeout: 120}

  Typed: # the trial tries to change this type
    Type: AWS::CloudFormation::WaitConditionHandle

Outputs:
  Client: {Value: !Ref Client}
  Secret: {Value: !GetAtt Secret.Word}
