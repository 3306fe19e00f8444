"""Call etcd's API, and probe all endpoints in parallel. This package makes no decisions.

Only this package, ``key_values`` and ``port_probes`` import etcd3 and grpc, and only the proxy function uses them.

A request that goes through Raft is applied by every member, including one that is down now. etcd 3.4 knows all the
requests of this package except AuthStatus, and misreads a password that a newer member has received. Before you add
a call, look it up in ``etcdserver/apply.go`` of etcd 3.4.0, and add it to ``test_client_mixed_versions.py``.
"""

from etcd_resize.etcd.client.connection import create_client
from etcd_resize.etcd.client.http_probes import HttpProbes
from etcd_resize.etcd.client.keys import KeyCalls
from etcd_resize.etcd.client.maintenance import MaintenanceCalls
from etcd_resize.etcd.client.membership import MembershipCalls
from etcd_resize.etcd.client.users import UserCalls

__all__ = ["EtcdClient", "create_client"]


class EtcdClient(MembershipCalls, KeyCalls, UserCalls, MaintenanceCalls, HttpProbes):
    """A client for all members of one etcd cluster. Its groups of calls share one ``ClusterSession``."""
