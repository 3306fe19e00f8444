AWSTemplateFormatVersion: '2010-09-09'
Description: The stack with which `make aws-trial` records what DescribeStacks answers during updates and rollbacks.

Parameters:
  Value: {Type: String, Description: The value fail makes the update and its rollback fail.}

Resources:
  Role: # may not write logs, so the function leaves no log group behind
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement: [{Effect: Allow, Principal: {Service: lambda.amazonaws.com}, Action: sts:AssumeRole}]
  Provider:
    Type: AWS::Lambda::Function
    Properties:
      Runtime: python3.13
      Handler: index.handler
      Role: !GetAtt Role.Arn
      Timeout: 15
      Code:
        ZipFile: |
          import json
          import time
          import urllib.request

          def handler(event, context):
              """Respond to an update slowly, so that its status is seen. Fail it if its old or new value is fail."""
              fails = False
              if event["RequestType"] == "Update":
                  time.sleep(2)
                  fails = "fail" in (event["ResourceProperties"]["Value"], event["OldResourceProperties"]["Value"])
              response = {key: event[key] for key in ("StackId", "RequestId", "LogicalResourceId")}
              response |= {"Status": "FAILED" if fails else "SUCCESS", "Reason": "a probe", "PhysicalResourceId": "slow"}
              body = json.dumps(response).encode()
              urllib.request.urlopen(urllib.request.Request(event["ResponseURL"], body, {"Content-Type": ""}, method="PUT"))
  Slow:
    Type: Custom::Slow
    Properties: {ServiceToken: !GetAtt Provider.Arn, ServiceTimeout: 120, Value: !Ref Value}

Outputs:
  Value: {Value: !Ref Value}
