# What releases 0.19 and 0.20 have, and template.yaml no longer has. The roles must still allow it, because one role
# serves all stacks of an account, and an older stack passes through these releases. Only the properties from which
# permissions are derived are listed.

Resources:
  ClusterHealth:
    Type: AWS::Lambda::Function
    Properties:
      FunctionName: !Sub ${AWS::StackName}-health
  HealthLog:
    Type: AWS::Logs::LogGroup
    Properties:
      LogGroupName: !Sub /aws/lambda/${AWS::StackName}-health
  ClusterMaintenance:
    Type: AWS::Lambda::Function
    Properties:
      FunctionName: !Sub ${AWS::StackName}-maintenance
  MaintenanceLog:
    Type: AWS::Logs::LogGroup
    Properties:
      LogGroupName: !Sub /aws/lambda/${AWS::StackName}-maintenance
  PassOnRole:
    Type: AWS::IAM::Role
    Properties:
      Policies:
        - PolicyName: pass-on
          PolicyDocument:
            Statement:
              - Effect: Allow
                Action: [logs:CreateLogStream, logs:PutLogEvents]
                Resource: [!GetAtt HealthLog.Arn, !GetAtt MaintenanceLog.Arn]
              - Effect: Allow
                Action: lambda:InvokeFunction
                Resource:
                  - !Sub arn:${AWS::Partition}:lambda:${AWS::Region}:${AWS::AccountId}:function:${AWS::StackName}-etcd-health
                  - !Sub arn:${AWS::Partition}:lambda:${AWS::Region}:${AWS::AccountId}:function:${AWS::StackName}-etcd-upkeep
              - Effect: Allow # NetworkRole had this statement. An entry of that name would hide the current role.
                Action: cloudformation:ListStackResources
                Resource: !Sub arn:${AWS::Partition}:cloudformation:${AWS::Region}:${AWS::AccountId}:stack/${AWS::StackName}/*
