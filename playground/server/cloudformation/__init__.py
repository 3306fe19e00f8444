"""Replace ministack's CloudFormation with one that deploys and rolls back like AWS's. Read `engine.py` first."""
