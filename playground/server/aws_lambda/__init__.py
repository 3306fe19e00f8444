"""Run the Lambda functions with the networks, credentials, quotas and faults that they would have on AWS."""
