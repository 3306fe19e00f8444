AWSTemplateFormatVersion: '2010-09-09'
Transform: AWS::Serverless-2016-10-31
Description: >-
  An etcd cluster on Flatcar Container Linux, in your own VPC. A newer image reaches the members when they are
  replaced, so Flatcar's own updates are off.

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
  FlatcarImage:
    Type: AWS::EC2::Image::Id
    Description: >-
      The AMI of Flatcar for your region, from Flatcar's list of releases. It must have the CPU architecture of
      InstanceType.
  InstanceType:
    Type: String
    Default: t4g.small
    Description: The type of the instances.
  VpcId:
    Type: AWS::EC2::VPC::Id
    Description: The VPC in which the members run.
  SubnetIds:
    Type: List<AWS::EC2::Subnet::Id>
    Description: One to seven private subnets with a NAT gateway. Do not change their order later, because that replaces members.
  RouteTableIds:
    Type: CommaDelimitedList
    Default: ''
    Description: >-
      The route tables of these subnets, for a gateway endpoint to S3. Leave this empty if the subnets already reach S3.
  ClientCidr:
    Type: String
    Default: ''
    Description: The addresses from which clients can reach the members at port 2379.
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

  Image: # Flatcar has no public parameter that names its newest image, so this one does
    Type: AWS::SSM::Parameter
    Properties:
      Type: String
      Value: !Ref FlatcarImage
      Tags: {etcd-resize: image} # This tag allows the functions to read the parameter.

  Etcd:
    Type: AWS::CloudFormation::Stack
    Properties:
      TemplateURL: ../template.yaml
      Parameters:
        ClusterSize: !Ref ClusterSize
        Members: !Ref Members
        Dialect: ignition
        ImageId: !Ref Image
        InstanceType: !Ref InstanceType
        BaseUserData:
          Fn::Base64: |
            {
              "ignition": {"version": "3.3.0"},
              "systemd": {
                "units": [
                  {"name": "update-engine.service", "mask": true},
                  {"name": "locksmithd.service", "mask": true}
                ]
              }
            }
        VpcId: !Ref VpcId
        SubnetIds: !Join [',', !Ref SubnetIds]
        RouteTableIds: !Join [',', !Ref RouteTableIds]
        ClientCidr: !Ref ClientCidr
        PermissionsBoundary: !Ref PermissionsBoundary
        Domain: !Sub '${AWS::StackName}.internal' # The default would contain the nested stack's name.
        AlarmEmail: '' # Put the address for the alarms here, like on-call@example.com.

  Snapshots: # template.yaml uses this logical ID for a bucket, so CloudFormation refuses to update its stacks with this template.
    Type: AWS::CloudFormation::WaitConditionHandle

Outputs:
  ClientEndpoints:
    Description: Client URLs of the cluster, for ETCDCTL_ENDPOINTS.
    Value: !GetAtt Etcd.Outputs.ClientEndpoints
  ClientBundleCommand:
    Description: How to fetch what a client shows the cluster.
    Value: !GetAtt Etcd.Outputs.ClientBundleCommand
  Outdated:
    Description: The members that have an older image or older settings than the stack.
    Value: !GetAtt Etcd.Outputs.Outdated
