"""The ``etcd-resize`` command, which operates a cluster on AWS or in the playground.

The command calls AWS with the user's credentials, and the stack's Lambda functions do the work on the cluster.
"""
