"""Provide the documents with which the dialect coreos-cloudinit is tested."""

from __future__ import annotations

from etcd_resize.instance import userdata
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec

ORIGINAL_MEMBER = MemberSpec(Identity("etcd", "instance4", "172.31.22.9"), "etcd")
"""The fourth member of the CoreOS cluster in which this project originated."""
ORIGINAL_USER_DATA = b"""\
#cloud-config

hostname: instance4
coreos:
  etcd2:
    # the cluster's own, from its first day
    discovery: https://discovery.etcd.io/3e86b59982e49066c5d813af1c2e2579
    advertise-client-urls: http://$private_ipv4:2379
    initial-advertise-peer-urls: http://$private_ipv4:2380
    listen-client-urls: http://0.0.0.0:2379,http://0.0.0.0:4001
    listen-peer-urls: http://$private_ipv4:2380
  fleet:
    public-ip: $private_ipv4
  units:
    - name: etcd2.service
      command: start
    - name: fleet.service
      command: start
"""
"""The UserData with which the instances of the original CoreOS cluster were launched."""


def render_coreos_script(base: str | bytes = b"", spec: MemberSpec = ORIGINAL_MEMBER) -> bytes:
    parameters = base.encode() if isinstance(base, str) else base
    return userdata.render("coreos-cloudinit", spec, parameters)
