"""Access the user's AWS account and its CloudFormation stacks."""
