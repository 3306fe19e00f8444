AWSTemplateFormatVersion: '2010-09-09'
Description: The resources with which `make aws-trial` probes how S3 uses the default KMS key of a bucket.

Resources:
  Key:
    Type: AWS::KMS::Key
    Properties:
      PendingWindowInDays: 7
      KeyPolicy: # This is KMS's default policy.
        Version: '2012-10-17'
        Statement:
          - Effect: Allow
            Principal: {AWS: !Sub 'arn:${AWS::Partition}:iam::${AWS::AccountId}:root'}
            Action: kms:*
            Resource: '*'
  Bucket:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain # CloudFormation cannot delete a bucket with objects, so the trial deletes it.
    UpdateReplacePolicy: Retain
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - ServerSideEncryptionByDefault: {SSEAlgorithm: 'aws:kms', KMSMasterKeyID: !GetAtt Key.Arn}
  BucketWithBucketKey:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - ServerSideEncryptionByDefault: {SSEAlgorithm: 'aws:kms', KMSMasterKeyID: !GetAtt Key.Arn}
            BucketKeyEnabled: true
  Role: # The role may not write logs, so the function leaves no log group behind.
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement: [{Effect: Allow, Principal: {Service: lambda.amazonaws.com}, Action: sts:AssumeRole}]
      Policies:
        - PolicyName: folders # S3 allows the same in every folder, but KMS does not.
          PolicyDocument:
            Version: '2012-10-17'
            Statement:
              - Effect: Allow
                Action: [s3:AbortMultipartUpload, s3:GetObject, s3:PutObject]
                Resource: [!Sub '${Bucket.Arn}/*', !Sub '${BucketWithBucketKey.Arn}/*']
              - Effect: Allow
                Action: kms:GenerateDataKey
                Resource: !GetAtt Key.Arn
                Condition:
                  StringLike:
                    kms:ViaService: s3.*
                    kms:EncryptionContext:aws:s3:arn:
                      - !Sub ${Bucket.Arn}/allowed/*
                      - !Sub ${Bucket.Arn}/encrypt-only/*
                      - !Sub ${BucketWithBucketKey.Arn}/*
              - Effect: Allow
                Action: kms:Decrypt
                Resource: !GetAtt Key.Arn
                Condition:
                  StringLike:
                    kms:ViaService: s3.*
                    kms:EncryptionContext:aws:s3:arn: !Sub ${Bucket.Arn}/allowed/*
  Caller:
    Type: AWS::Lambda::Function
    Properties:
      Runtime: python3.13
      Handler: index.handler
      Role: !GetAtt Role.Arn
      Timeout: 30
      MemorySize: 512
      Code:
        ZipFile: |
          import urllib.error
          import urllib.request
          from xml.etree import ElementTree

          import boto3
          from botocore.config import Config
          from botocore.exceptions import ClientError

          s3 = boto3.client("s3", config=Config(signature_version="s3v4", s3={"addressing_style": "path"}))

          def upload_with_presigned_url(Body, **location):
              url = s3.generate_presigned_url("put_object", Params=location)
              request = urllib.request.Request(url, Body.encode(), {"Content-Type": "text/plain"}, method="PUT")
              try:
                  urllib.request.urlopen(request)
              except urllib.error.HTTPError as error:
                  fields = {field.tag: field.text for field in ElementTree.fromstring(error.read())}
                  raise ClientError({"Error": fields}, "PutObject") from error
              return {}

          def handler(event, context):
              """Call S3 with the function's role, and return the text fields of the response, or the error."""
              name = event["operation"]
              call = upload_with_presigned_url if name == "upload_with_presigned_url" else getattr(s3, name)
              try:
                  response = call(**event["parameters"])
              except ClientError as error:
                  return {"Error": error.response["Error"]}
              return {field: value for field, value in response.items() if isinstance(value, str)}

Outputs:
  Key: {Value: !GetAtt Key.Arn}
  Bucket: {Value: !Ref Bucket}
  BucketWithBucketKey: {Value: !Ref BucketWithBucketKey}
  Caller: {Value: !Ref Caller}
