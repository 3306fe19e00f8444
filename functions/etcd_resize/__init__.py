"""The Lambda functions that add and remove etcd members, one at a time, and look after the cluster in between.

Start at ``provider``, which has a table of the events. The first modules call those below them:

    provider, network, inside    the functions that answer CloudFormation, and the only one in the VPC
    recovery                     etcd-resize repair and restore
    settings, member, cluster    what each event of a custom resource does
    upkeep/                      the functions that a schedule invokes: health, healing, snapshots, renewal
    restore/                     the data with which a cluster begins
    steps                        carries out a plan, one step at a time
    stack, takeover              the cluster of one stack, and that of a stack of release 0.2
    services, aws/               everything that is outside of the function
    certificates/                the certificate authority
    planning/                    the decisions, without I/O
    cloudformation/, etcd/       events and answers; etcd's releases, API and files
    instance/                    the UserData and the agent of an instance
    model/                       the values that all others use
"""

import os

# etcd3 0.12.0 carries protobuf code from 2019. Current protobuf loads it only with its pure Python
# implementation, chosen by this variable before the first import of `google.protobuf`. The package's
# own import is the one place that comes before all of them: on Lambda, in the tests, in the playground.
os.environ.setdefault("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
