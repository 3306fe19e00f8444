"""Provide the Lambda functions that resize an etcd cluster, and that maintain it between deployments.

Start reading at ``handlers.provider``, which has a table of the CloudFormation events. The packages at the top of
this list call those below them:

    handlers/          one module for each Lambda function
    proxy/             the jobs of the proxy function, which alone reaches etcd and the instances
    recovery/          etcd-resize repair and restore, and the data from which a cluster starts
    resources/         one module for each custom resource
    maintenance/       health reports, healing, defragmentation, certificate renewal
    engine/            the loop that executes a plan, the stack with its lock, and the external services
    certificates/      the certificate authority
    aws/               the calls to AWS
    change_log.py      the lines that say who has changed what
    gate.py            the lock and the check that every step passes which stops or removes a member
    planning/          the decisions, which do no I/O
    cloudformation/    CloudFormation's events and responses
    etcd/              etcd's releases, API and file formats, and the client of the proxy function
    instance/          the UserData and the agent of an instance
    model/             the value types that all other packages use

The import-linter contracts in ``.importlinter`` enforce this order, and list the modules that the command may import.
"""

import os

# etcd3 0.12.0 contains protobuf code from 2019. Current protobuf loads that code only with its pure Python
# implementation, which this variable selects. The variable must be set before `google.protobuf` is first imported.
# This file is the only place that runs early enough on Lambda, in the tests and in the playground.
os.environ.setdefault("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
