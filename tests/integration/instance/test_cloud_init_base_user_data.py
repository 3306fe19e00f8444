"""Test how Debian's real cloud-init applies the user's document together with the stack's part."""

from __future__ import annotations

import base64
import os
import subprocess

import pytest

from etcd_resize.instance import mime
from etcd_resize.instance.userdata import render
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec, ReleaseArchive
from playground.machines import rootfs
from tests.support.fakes.builders.events import DEFAULT_TUNING_VARIABLES
from tests.support.machines.user_documents import ACCEPTED_DOCUMENTS, REJECTED_DOCUMENTS, combine_documents

pytestmark = [pytest.mark.long, pytest.mark.integration]

EACH_DEBIAN_RELEASE = pytest.mark.parametrize("release", ["bookworm", "trixie"])
USER_CLOUD_CONFIG = """\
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
ORDER_LOGGING_SCRIPTS = {
    kind: f"#!/bin/sh\necho {kind} >>/root/order\n" for kind in ("x-shellscript", "x-shellscript-per-boot")
}
BOOT_FUNCTION = """\
boot() { # INSTANCE LINE-OF-THE-USERDATA
    rm -rf /run/cloud-init
    mkdir -p /var/lib/cloud/seed/nocloud
    echo "instance-id: $1" >/var/lib/cloud/seed/nocloud/meta-data
    sed -n "$2p" /tmp/documents | base64 -d >/var/lib/cloud/seed/nocloud/user-data
    for stage in 'init --local' init 'modules --mode=config' 'modules --mode=final'; do
        SYSTEMD_OFFLINE=1 cloud-init $stage >>/tmp/log 2>&1
    done
}
cat >/tmp/documents
"""
"""A shell function that runs cloud-init as the boot of a new instance does, but without systemd.

The stack's files create /run/systemd/system, from which systemctl would otherwise conclude that systemd is running.
"""
LIST_CHANGES_SCRIPT = """\
touch /tmp/begun
boot i-1 1
find /etc /home /root /srv /usr /var/lib/dpkg/info -cnewer /tmp/begun ! -type d -printf '%p %M %u:%g %l ' \\
    -exec sh -c 'grep -sv "^#.*[0-9]:[0-9]" "$1" | cksum' - {} ';'
echo order $(cat /root/order)
"""
"""A script that prints all files that cloud-init has changed, and the order in which its commands ran.

The checksums leave out comments that contain a time, which some of the files have.
"""
BOOT_COPIES_SCRIPT = """\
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


LIST_OBSTACLES_SCRIPT = """\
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
"""A script that prints what prevents the instance from joining. Its fake systemctl reads the files of etcd's unit."""


@pytest.fixture(autouse=True)
def _containers() -> None:
    if lacking := rootfs.describe_missing_requirement():
        pytest.skip(lacking)


def run_in_container(release: str, script: str, *documents: bytes) -> list[str]:
    """Run a shell script in a Debian container that does not boot, and return its lines of output.

    The script can call ``boot``, which ``BOOT_FUNCTION`` defines.
    """
    options = ["--volatile=overlay", "--register=no", "--keep-unit", "--settings=no", "--pipe", "--as-pid2"]
    options += ["--private-network", "--resolv-conf=off", "--timezone=off", f"--machine=judge-{os.getpid()}"]
    process = subprocess.run(
        [
            "systemd-nspawn",
            "--quiet",
            f"--directory={rootfs.ensure_rootfs(release)}",
            *options,
            "sh",
            "-c",
            BOOT_FUNCTION + script,
        ],
        input=b"\n".join(base64.b64encode(document) for document in documents) + b"\n",
        capture_output=True,
        check=False,
    )
    return process.stdout.decode().splitlines()


@EACH_DEBIAN_RELEASE
def test_stack_changes_only_the_files_of_etcd_and_the_hour_of_upgrades(release: str) -> None:
    kinds = {"plain": USER_CLOUD_CONFIG.replace("\n", "\r\n"), **ORDER_LOGGING_SCRIPTS}
    document = mime.build_multipart(
        *(mime.build_mime_part(f"text/{kind}", text.encode()) for kind, text in kinds.items())
    )
    spec = MemberSpec(Identity("etcd", "etcd-1", "10.0.0.1"), "")
    without_stack = set(run_in_container(release, LIST_CHANGES_SCRIPT, document))
    # Notepad saves files with this byte order mark.
    with_stack = set(
        run_in_container(release, LIST_CHANGES_SCRIPT, render("cloud-init", spec, b"\xef\xbb\xbf" + document))
    )
    assert any(line.startswith("/srv/later -rw-r--r-- anna:adm ") for line in without_stack)
    assert "order bootcmd x-shellscript-per-boot x-shellscript runcmd" in without_stack
    assert without_stack - with_stack == set()
    added_paths = {line.split()[0] for line in with_stack - without_stack}
    assert {path for path in added_paths if "etcd" not in path} == {
        "/usr/local/lib/systemd/system/apt-daily-upgrade.timer"
    }


@EACH_DEBIAN_RELEASE
def test_image_of_a_member_does_not_start_a_duplicate_member(release: str) -> None:
    first, second = (MemberSpec(Identity("etcd", f"etcd-{n}", f"10.0.0.{n}"), "") for n in (1, 2))
    documents = render("cloud-init", first, b""), b"#cloud-config\n{}\n", render("cloud-init", second, b"")
    assert run_in_container(release, BOOT_COPIES_SCRIPT, *documents) == [
        "the member starts",
        "this instance is a copy of i-1, and must not start its member",
        "a copy does not",
        "nor does the member of another stack, before it joins",
        "/var/lib/etcd/default:",
        "ADDRESS=10.0.0.2",
    ]


@EACH_DEBIAN_RELEASE
def test_instance_detects_settings_that_would_lose_data_or_be_ignored(release: str) -> None:
    spec = MemberSpec(
        Identity("etcd", "etcd-1", "10.0.0.1"),
        "",
        settings=DEFAULT_TUNING_VARIABLES,
        release=ReleaseArchive("https://x/y", ("0" * 64,)),
    )
    assert (
        run_in_container(
            release,
            LIST_OBSTACLES_SCRIPT,
            render("cloud-init", spec, combine_documents(*ACCEPTED_DOCUMENTS.values())),
        )
        == []
    )
    texts = {text: message for text, message in REJECTED_DOCUMENTS.values() if "systemd-run" not in text}
    (output,) = run_in_container(
        release, LIST_OBSTACLES_SCRIPT, render("cloud-init", spec, combine_documents(*texts))
    )
    assert [message for message in texts.values() if message not in output] == [], output
