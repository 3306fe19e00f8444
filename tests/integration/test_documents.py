"""The user's own document and the stack's part, as the real cloud-init of Debian uses them."""

from __future__ import annotations

import base64
import os
import subprocess

import pytest

from etcd_resize.instance import user_document
from etcd_resize.instance.userdata import render
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec, Release
from playground.machines import tree
from tests.support.documents import JOINS, REFUSES, together
from tests.support.events import TUNED

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

RELEASES = pytest.mark.parametrize(
    "release",
    [pytest.param("bookworm", marks=pytest.mark.long), pytest.param("trixie", marks=pytest.mark.ci)],
)
EVERYTHING = """\
#cloud-config
hostname: db-7
users: [default, {name: anna, groups: [adm]}]
packages: [etcd-client]
bootcmd: [echo bootcmd >>/root/order]
runcmd: [echo runcmd >>/root/order, systemctl enable team]
write_files:
- {path: /etc/motd, content: grüße}
- {path: /etc/systemd/system/team.service, content: "[Install]\\nWantedBy=multi-user.target"}
- {path: /srv/later, content: hello, owner: 'anna:adm', defer: true}
"""
ORDERED = {
    kind: f"#!/bin/sh\necho {kind} >>/root/order\n" for kind in ("x-shellscript", "x-shellscript-per-boot")
}
BOOT = """\
boot() { # INSTANCE LINE-OF-THE-USERDATA
    rm -rf /run/cloud-init
    mkdir -p /var/lib/cloud/seed/nocloud
    echo "instance-id: $1" >/var/lib/cloud/seed/nocloud/meta-data
    sed -n "$2p" /tmp/documents | base64 -d >/var/lib/cloud/seed/nocloud/user-data
    for stage in 'init --local' init 'modules --mode=config' 'modules --mode=final'; do
        cloud-init $stage >>/tmp/log 2>&1
    done
}
cat >/tmp/documents
"""
"""Runs cloud-init as a boot of a new instance does. There is no systemd."""
CHANGED = """\
touch /tmp/begun
boot i-1 1
find /etc /home /root /srv /usr /var/lib/dpkg/info -cnewer /tmp/begun ! -type d -printf '%p %M %u:%g %l ' \\
    -exec sh -c 'grep -sv "^#.*[0-9]:[0-9]" "$1" | cksum' - {} ';'
echo order $(cat /root/order)
"""
"""Prints all files that cloud-init has changed, and the order of its commands. Some have the time in a comment."""
COPIED = """\
boot i-1 1
cd /etc/etcd-resize
mkdir -p /var/lib/etcd/default/member/wal
touch joined
echo ETCD_INITIAL_CLUSTER_STATE=new >join
boot i-1 1
sh ./data.sh check && echo the member starts
boot i-2 2
sh ./data.sh check || echo a copy does not
boot i-3 3
cd /etc/etcd-resize
sh ./data.sh check || echo nor does the member of another stack, before it joins
ls join joined /var/lib/etcd/default
grep ADDRESS= settings
"""


OBSTACLES = """\
boot i-1 1
cat >/usr/local/sbin/systemctl <<'END'
#!/bin/sh
unit=/etc/systemd/system/etcd.service
all() { cat $unit $unit.d/*.conf | sed -n "s/^$1=-*//p"; }
case $* in
    *LoadState*) echo loaded ;;
    *ExecStart*) all ExecStart | tail -n 1 | sed 's/\\([^ ]*\\).*/{ path=\\1 ; argv[]=& ; }/' ;;
    *FragmentPath*) echo $unit ;;
    *DropInPaths*) echo $unit.d/*.conf ;;
    *EnvironmentFiles*) all EnvironmentFile ;;
esac
END
chmod 755 /usr/local/sbin/systemctl
PATH=/usr/local/sbin:$PATH sh /etc/etcd-resize/check.sh
"""
"""Prints what keeps the instance from becoming a member. This systemctl knows the files of etcd's unit."""


@pytest.fixture(autouse=True)
def _containers() -> None:
    if lacking := tree.missing():
        pytest.skip(lacking)


def run(release: str, program: str, *documents: bytes) -> list[str]:
    """What a program prints on a machine of that Debian, which does not boot. It can use BOOT."""
    options = ["--volatile=overlay", "--register=no", "--keep-unit", "--settings=no", "--pipe", "--as-pid2"]
    options += ["--private-network", "--resolv-conf=off", "--timezone=off", f"--machine=judge-{os.getpid()}"]
    process = subprocess.run(
        [
            "systemd-nspawn",
            "--quiet",
            f"--directory={tree.find(release)}",
            *options,
            "sh",
            "-c",
            BOOT + program,
        ],
        input=b"\n".join(base64.b64encode(document) for document in documents) + b"\n",
        capture_output=True,
        check=False,
    )
    return process.stdout.decode().splitlines()


@RELEASES
def test_apart_from_etcd_an_instance_is_as_without_the_stack(release: str) -> None:
    kinds = {"plain": EVERYTHING.replace("\n", "\r\n"), **ORDERED}
    document = user_document.write(
        *(user_document.part(f"text/{kind}", text.encode()) for kind, text in kinds.items())
    )
    spec = MemberSpec(Identity("etcd", "etcd-1", "10.0.0.1"), "")
    alone = set(run(release, CHANGED, document))
    pair = set(
        run(release, CHANGED, render("cloud-init", spec, b"\xef\xbb\xbf" + document))
    )  # as Notepad saves it
    assert any(line.startswith("/srv/later -rw-r--r-- anna:adm ") for line in alone)
    assert "order bootcmd x-shellscript-per-boot x-shellscript runcmd" in alone
    assert alone - pair == set()
    assert {line for line in pair - alone if "etcd" not in line.split()[0]} == set()


@RELEASES
def test_an_image_made_of_a_member_starts_no_second_one(release: str) -> None:
    first, second = (MemberSpec(Identity("etcd", f"etcd-{n}", f"10.0.0.{n}"), "") for n in (1, 2))
    documents = render("cloud-init", first, b""), b"#cloud-config\n{}\n", render("cloud-init", second, b"")
    assert run(release, COPIED, *documents) == [
        "the member starts",
        "this instance is a copy of i-1, and must not start its member",
        "a copy does not",
        "nor does the member of another stack, before it joins",
        "/var/lib/etcd/default:",
        "ADDRESS=10.0.0.2",
    ]


@RELEASES
def test_an_instance_sees_what_would_cost_data_or_be_lost(release: str) -> None:
    spec = MemberSpec(
        Identity("etcd", "etcd-1", "10.0.0.1"),
        "",
        settings=TUNED,
        release=Release("https://x/y", ("0" * 64,)),
    )
    assert run(release, OBSTACLES, render("cloud-init", spec, together(*JOINS.values()))) == []
    texts = {text: sentence for text, sentence in REFUSES.values() if "systemd-run" not in text}
    (output,) = run(release, OBSTACLES, render("cloud-init", spec, together(*texts)))
    assert [sentence for sentence in texts.values() if sentence not in output] == [], output
