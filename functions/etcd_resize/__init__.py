"""The Lambda functions that add and remove etcd members, one at a time, and look after the cluster in between.

Start at ``provider``, which has a table of the events. The first modules call those below them:

    provider, network            the functions that answer CloudFormation
    health, maintenance,
    snapshot_check               the functions that a schedule invokes
    inside                       the only function in the VPC, which talks to members
    recovery                     etcd-resize repair and restore
    settings, member, cluster    what each event of a custom resource does
    certificates, replacing      renewal, and replacements that the stack begins itself
    copies                       snapshots and certificates in another region
    steps                        carries out a plan, one step at a time
    stack, services              the cluster of one stack, and everything that is outside of the function
    authority, pki, agent, aws   certificates, instances, AWS
    published                    releases of etcd that are newer than this one
    planning, report             the decisions, without I/O
    cloudformation, userdata     events and answers, and the documents of instances
    etcd, model                  etcd's releases and API, and the values that all others use
"""

import os

# etcd3 0.12.0 carries protobuf code from 2019. Current protobuf loads it only with its pure Python
# implementation, chosen by this variable before the first import of `google.protobuf`. The package's
# own import is the one place that comes before all of them: on Lambda, in the tests, in the playground.
os.environ.setdefault("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
