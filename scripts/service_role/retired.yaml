# The resources of release 0.19 that template.yaml no longer has. The roles must still allow them: an update from 0.19
# deletes them, an update to 0.19 creates them, and one role serves all stacks of an account. Only the properties from
# which permissions are derived are listed.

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
