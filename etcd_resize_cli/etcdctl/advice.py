"""Choose the advice for a call that has failed. This module does no I/O."""

from __future__ import annotations

from etcd_resize_cli.etcdctl.arguments import USE_HOST_IN_VPC

LOGIN_NOTE = (
    "etcd requires a login. Add --user NAME, which asks for the password, or set ETCDCTL_USER=NAME:PASSWORD. See"
    " etcd-resize help etcd-auth#permission-denied"
)
DEFRAGMENTATION_NOTE = (
    "Not all members were defragmented, because only one may pause at a time. Check them with etcd-resize status."
    " Once all are healthy, run etcd-resize defragment. To use etcdctl with a longer --command-timeout instead, see"
    " etcd-resize help database-full#defragment-a-large-database"
)
DENIAL_MESSAGES = {
    "etcdserver: permission denied",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
}
"""etcd's errors for a call without a login. Which one it returns depends on the client's certificate."""


def advise_on_large_reply(method_name: str, range_advice: str) -> str:
    """Say how to get the data of a reply that the relay cannot carry.

    ``range_advice`` comes from the proxy function, which has the library to read the request's flags.
    """
    if method_name == "Range":
        return f"{range_advice or 'read less at a time'}. See etcd-resize help etcdctl#read-many-keys"
    if method_name in {"Put", "DeleteRange"}:
        return "do not repeat it, and read the previous values with get and an earlier --rev"
    if method_name == "Txn":
        return "do not repeat it, and read the keys with get"
    return USE_HOST_IN_VPC
