AWSTemplateFormatVersion: '2010-09-09'
Description: The resources with which `make aws-trial` probes single behaviours of AWS.

Parameters:
  Bucket: {Type: String}
  Doomed: {Type: 'AWS::SSM::Parameter::Value<String>', Description: An SSM parameter that the trial deletes.}

Resources:
  Boundary: # allows less than the role's own policy
    Type: AWS::IAM::ManagedPolicy
    Properties:
      PolicyDocument:
        Version: '2012-10-17'
        Statement:
          - {Effect: Allow, Action: s3:PutObject, Resource: !Sub 'arn:${AWS::Partition}:s3:::${Bucket}/probes/inside'}
  Role: # may not write logs, so the function leaves no log group behind
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement: [{Effect: Allow, Principal: {Service: lambda.amazonaws.com}, Action: sts:AssumeRole}]
      PermissionsBoundary: !Ref Boundary
      Policies:
        - PolicyName: upload
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - {Effect: Allow, Action: s3:PutObject, Resource: !Sub 'arn:${AWS::Partition}:s3:::${Bucket}/probes/*'}
  Probe:
    Type: AWS::Lambda::Function
    Properties:
      Description: !Ref Doomed
      Runtime: python3.13
      Handler: index.handler
      Role: !GetAtt Role.Arn
      Timeout: 15
      MemorySize: 512
      Code:
        ZipFile: |
          import errno
          import os
          import tempfile
          import time
          import urllib.error
          import urllib.request

          import boto3
          from botocore.config import Config

          def try_fallocate():
              with tempfile.TemporaryFile() as file:
                  try:
                      os.posix_fallocate(file.fileno(), 0, 1)
                  except OSError as error:
                      return errno.errorcode[error.errno]
              return "accepted"

          def handler(event, context):
              """Describe the sandbox, outlast the timeout, or upload with a presigned URL and return S3's status."""
              if event.get("sandbox"):
                  return {"fallocate": try_fallocate(), "has_shared_memory": os.path.exists("/dev/shm")}
              if event.get("hang"):
                  time.sleep(60)
              s3 = boto3.client("s3", config=Config(signature_version="s3v4", s3={"addressing_style": "path"}))
              url = s3.generate_presigned_url("put_object", Params=event["upload"])
              request = urllib.request.Request(url, b"probe", {"Content-Type": "text/plain"}, method="PUT")
              try:
                  return {"status": urllib.request.urlopen(request).status}
              except urllib.error.HTTPError as error:
                  return {"status": error.code}

Outputs:
  Probe: {Value: !Ref Probe}
