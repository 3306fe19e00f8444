"""Connect to the cluster with the package etcd3gw, and write with a timeout and retries.

Each client of etcd3gw talks to only one member, so ``put`` moves on to the next member after a failure.
"""

import os
import time
from contextlib import suppress

import etcd3gw
import requests
from etcd3gw.exceptions import Etcd3Exception

session = requests.Session()
session.trust_env = False  # Otherwise, REQUESTS_CA_BUNDLE and CURL_CA_BUNDLE override ca.pem.
session.verify = "/etc/etcd-client/ca.pem"
session.cert = ("/etc/etcd-client/client.pem", "/etc/etcd-client/client-key.pem")
members = [
    etcd3gw.client(host=f"etcd-{number}.etcd.internal", protocol="https", session=session, timeout=2)
    for number in (1, 2, 3)
]


def log_in(member: etcd3gw.Etcd3Client) -> None:
    """Get a new token from a member, and send it with all later requests."""
    user = {"name": os.environ["ETCD_USER"], "password": os.environ["ETCD_PASSWORD"]}
    answer = member.post(member.get_url("/auth/authenticate"), json=user)
    session.headers["Authorization"] = answer["token"]  # All members accept this token.


def put(key: str, value: str, tries: int = 4) -> bool:
    """Write a key, and try the next member after each failure."""
    try:
        return members[0].put(key, value)
    except Etcd3Exception:
        if tries == 1:
            raise
    members.append(members.pop(0))  # Send the next attempt to another member.
    time.sleep(1)
    if "ETCD_USER" in os.environ:
        with suppress(Etcd3Exception):  # The login also fails while authentication is disabled.
            log_in(members[0])
    return put(key, value, tries - 1)
