"""A machine that Ignition has set up boots with real systemd, joins, comes back, and stays down after its removal.

There are no images of Flatcar and Fedora CoreOS here, so a Debian container replaces each. Flatcar has a unit and a
wrapper, and the script below does what the wrapper does. Fedora CoreOS has podman, which is real here.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.instance import ignition
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from playground.machines import tree
from playground.machines.containers import Container
from playground.machines.network import Network
from tests.support import joining
from tests.support.etcd import program
from tests.support.ignition import FEDORA, FLATCAR_UNIT, Machine, podman

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

WRAPPER = """\
#!/bin/bash
# As Flatcar's, with a mount in the container's place: a --name wins over ETCD_NAME, variables are handed over one a
# line, etcd is ETCD_USER and sees ETCD_SSL_DIR as /etc/ssl/certs. docker talks, too.
set -e
for flag in "$@"; do [[ $flag =~ ^-?-name=? ]] && unset ETCD_NAME; done
mkdir -p "$ETCD_DATA_DIR"
chown -R "$ETCD_USER:$ETCD_USER" "$ETCD_DATA_DIR"
chmod 700 "$ETCD_DATA_DIR"
echo "Error response from daemon: No such container: etcd-member" >&2
mapfile -t variables < <(env)
exec unshare --mount bash -ec 'mount --bind "$ETCD_SSL_DIR" /etc/ssl/certs; exec "$@"' - \
    setpriv --reuid="$ETCD_USER" --regid="$ETCD_USER" --clear-groups \
    env -i "${variables[@]}" /usr/local/bin/etcd "$@"
"""
DOCKER = """\
#!/bin/sh
# The image's programs are on the machine.
[ "$1" != pull ] || exit 0
while case $2 in --entrypoint=*) program=${2#*=} ;; -*) ;; *) false ;; esac; do shift; done
shift 2
exec "$program" "$@"
"""
ETCD_UID = 232
PODMAN = """\
#!/bin/bash
# A container inside a container has no control groups of its own, where the host has their version 1. No registry has
# the image.
[ "$1" != pull ] || set -- image exists "$2"
[ "$1" != run ] || { shift; set -- run --cgroups=disabled "${@/#--cgroups=split/--cgroups=disabled}"; }
exec /usr/libexec/podman/podman "$@"
"""
UNIT = "etcd-member.service"
SUDO = '#!/bin/sh\nexec "$@"\n'
STORAGE = '[storage]\ndriver = "vfs"\nrunroot = "/run/containers/storage"\ngraphroot = "/var/lib/containers/storage"\n'
SETTINGS = "[containers]\nkeyring = false\n"
"""systemd-nspawn does not allow a keyring in a container."""
BUILD = """\
set -e
mkdir /root/image
cd /usr/local/bin
cp -L --parents $PWD/etcd $PWD/etcdctl $PWD/etcdutl $(ldd etcd | grep -o '/lib[^ ]*') /root/image
tar -C /root/image -cf /root/image.tar .
podman import /root/image.tar localhost/etcd >/dev/null
podman images --digests --format '{{.Repository}}@{{.Digest}}'
"""
"""Makes an image of etcd in the machine's own storage, and prints the image's name and digest."""


def install(file: Path, text: str, mode: int = 0o755) -> None:
    """Write a file, and create the folders above it that do not exist."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(mode)


def bare(root: Path) -> None:
    """Prepare a machine for its first boot, without cloud-init, and with etcd's programs in /usr/local/bin."""
    (root / "etc/cloud").mkdir(exist_ok=True)
    (root / "etc/cloud/cloud-init.disabled").touch()
    (root / "etc/machine-id").write_text("uninitialized\n")  # systemd then enables what the presets name
    joining.disturb(root, UNIT)
    etcd = program()
    for name in ("etcd", "etcdctl", "etcdutl"):
        install(root / "usr/local/bin" / name, "")
        shutil.copyfile(etcd.parent / name, root / "usr/local/bin" / name)


def as_flatcar(machine: Container, spec: MemberSpec) -> None:
    """Boot the machine as Flatcar with the document of ``spec``."""
    root = machine.upper
    install(root / "usr/lib/flatcar/etcd-wrapper", WRAPPER)
    install(root / "usr/bin/docker", DOCKER)
    for name, line in {
        "passwd": f"etcd:x:{ETCD_UID}:{ETCD_UID}::/var/lib/etcd:/usr/sbin/nologin\n",
        "group": f"etcd:x:{ETCD_UID}:\n",
    }.items():
        install(root / "etc" / name, (tree.find() / "etc" / name).read_text() + line, 0o644)
    unit = FLATCAR_UNIT.replace(
        "[Install]", "User=etcd\nExecStopPost=/bin/echo etcd-member\n[Install]"
    )  # a user's own unit may have the first line, and docker rm prints the second
    install(root / "usr/lib/systemd/system/etcd-member.service", unit, 0o644)
    set_up(machine, replace(spec, image=FEDORA.image, version=tools.etcd_version(program())))


def as_fedora(machine: Container, spec: MemberSpec) -> None:
    """Boot the machine as Fedora CoreOS. Its podman has the image already, so it does not pull it."""
    root = machine.upper
    packages = Path(podman("usr/bin/podman")).parents[2]
    for folder in ("usr", "etc"):
        subprocess.run(["cp", "-a", f"{packages / folder}/.", str(root / folder)], check=True)
    (root / "usr/bin/podman").rename(root / "usr/libexec/podman/podman")
    install(root / "usr/bin/podman", PODMAN)
    install(root / "usr/bin/sudo", SUDO)
    (root / "etc/containers/storage.conf").write_text(STORAGE)
    (root / "etc/containers/containers.conf").write_text(SETTINGS)
    machine.start()
    # before this, systemd-tmpfiles deletes podman's files in /var/tmp, even those that podman has just written
    machine.until("systemctl", "is-active", "sysinit.target")
    image = machine.run("sh", "-c", BUILD).strip()
    machine.stop()
    (root / "etc/machine-id").write_text("uninitialized\n")
    for name in ("etcd", "etcdctl", "etcdutl"):
        (root / "usr/local/bin" / name).unlink()
    set_up(machine, replace(spec, image=image, version=tools.etcd_version(program())))


def set_up(machine: Container, spec: MemberSpec) -> None:
    """Let Ignition set up the machine, as it does in the initramfs, and boot it."""
    Machine(machine.folder / "ignition", machine.upper).apply(ignition.render(spec, b""))
    shutil.rmtree(machine.upper / "etc/selinux")
    machine.start()


@pytest.mark.parametrize(
    "system",
    [
        pytest.param(as_flatcar, marks=pytest.mark.ci),
        pytest.param(as_fedora, marks=pytest.mark.long),
    ],
)
def test_an_instance_becomes_a_member_whenever_it_reboots_and_again_after_it_was_removed(
    system: Callable[[Container, MemberSpec], None], net: Network, tmp_path: Path
) -> None:
    with joining.running(tmp_path / "cluster", net) as cluster:
        machine = Container(
            tmp_path / "machine",
            b"",
            base=tree.find(),
            within=net,
            address=cluster.identity.address,
            prepare=bare,
        )
        try:
            system(machine, cluster.spec)
            joining.joins(cluster, machine, UNIT, ignition.DATA_DIR)
        finally:
            machine.remove()
