"""Extend ministack's CloudWatch with the evaluation of alarms, and with the logs of the Lambda functions."""
