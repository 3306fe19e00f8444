"""Boot a Debian machine like Flatcar or Fedora CoreOS, from an Ignition document."""

from __future__ import annotations

import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

from etcd_resize.instance import ignition
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from playground.machines import rootfs
from playground.machines.containers import Container
from tests.support.machines import join_scenario
from tests.support.machines.ignition import FEDORA_SPEC, FLATCAR_UNIT, IgnitionMachine, require_podman_program
from tests.support.processes.etcd import require_etcd

FAKE_ETCD_WRAPPER = """\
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
FAKE_DOCKER = """\
#!/bin/sh
# The image's programs are on the machine.
[ "$1" != pull ] || exit 0
while case $2 in --entrypoint=*) program=${2#*=} ;; -*) ;; *) false ;; esac; do shift; done
shift 2
exec "$program" "$@"
"""
ETCD_UID = 232
PODMAN_WRAPPER = """\
#!/bin/bash
# A container inside a container has no control groups of its own, where the host has their version 1. No registry has
# the image.
[ "$1" != pull ] || set -- image exists "$2"
[ "$1" != run ] || { shift; set -- run --cgroups=disabled "${@/#--cgroups=split/--cgroups=disabled}"; }
exec /usr/libexec/podman/podman "$@"
"""
ETCD_UNIT = "etcd-member.service"
FAKE_SUDO = '#!/bin/sh\nexec "$@"\n'
STORAGE_CONF = """\
[storage]
driver = "vfs"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
"""
CONTAINERS_CONF = "[containers]\nkeyring = false\n"
"""systemd-nspawn does not allow a keyring in a container."""
BUILD_IMAGE_SCRIPT = """\
set -e
mkdir /root/image
cd /usr/local/bin
cp -L --parents $PWD/etcd $PWD/etcdctl $PWD/etcdutl $(ldd etcd | grep -o '/lib[^ ]*') /root/image
tar -C /root/image -cf /root/image.tar .
podman import /root/image.tar localhost/etcd >/dev/null
podman images --digests --format '{{.Repository}}@{{.Digest}}'
"""
"""A script that builds an etcd image in the machine's own storage, and prints the image's name and digest."""


def install_file(file: Path, text: str, mode: int = 0o755) -> None:
    """Write a file, and create its missing parent folders."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(mode)


def prepare_first_boot(root: Path) -> None:
    """Prepare a machine for its first boot, without cloud-init, and with etcd's programs in /usr/local/bin."""
    (root / "etc/cloud").mkdir(exist_ok=True)
    (root / "etc/cloud/cloud-init.disabled").touch()
    (root / "etc/machine-id").write_text("uninitialized\n")  # This makes systemd apply the presets.
    join_scenario.add_interfering_drop_in(root, ETCD_UNIT)
    etcd = require_etcd()
    for name in ("etcd", "etcdctl", "etcdutl"):
        install_file(root / "usr/local/bin" / name, "")
        shutil.copyfile(etcd.parent / name, root / "usr/local/bin" / name)


def boot_as_flatcar(machine: Container, spec: MemberSpec) -> None:
    """Boot the machine as Flatcar with the document of ``spec``."""
    root = machine.upper_dir
    install_file(root / "usr/lib/flatcar/etcd-wrapper", FAKE_ETCD_WRAPPER)
    install_file(root / "usr/bin/docker", FAKE_DOCKER)
    for name, line in {
        "passwd": f"etcd:x:{ETCD_UID}:{ETCD_UID}::/var/lib/etcd:/usr/sbin/nologin\n",
        "group": f"etcd:x:{ETCD_UID}:\n",
    }.items():
        install_file(root / "etc" / name, (rootfs.ensure_rootfs() / "etc" / name).read_text() + line, 0o644)
    # A user's own unit may contain the first line. The second line imitates the output of docker rm.
    unit = FLATCAR_UNIT.replace("[Install]", "User=etcd\nExecStopPost=/bin/echo etcd-member\n[Install]")
    install_file(root / "usr/lib/systemd/system/etcd-member.service", unit, 0o644)
    apply_ignition_and_boot(
        machine, replace(spec, image=FEDORA_SPEC.image, version=tools.query_etcd_version(require_etcd()))
    )


def boot_as_fedora(machine: Container, spec: MemberSpec) -> None:
    """Boot the machine as Fedora CoreOS. Its podman already has the image, so nothing is pulled."""
    root = machine.upper_dir
    packages = Path(require_podman_program("usr/bin/podman")).parents[2]
    for folder in ("usr", "etc"):
        subprocess.run(["cp", "-a", f"{packages / folder}/.", str(root / folder)], check=True)
    (root / "usr/bin/podman").rename(root / "usr/libexec/podman/podman")
    install_file(root / "usr/bin/podman", PODMAN_WRAPPER)
    install_file(root / "usr/bin/sudo", FAKE_SUDO)
    (root / "etc/containers/storage.conf").write_text(STORAGE_CONF)
    (root / "etc/containers/containers.conf").write_text(CONTAINERS_CONF)
    machine.start()
    # Until this target is active, systemd-tmpfiles deletes podman's files in /var/tmp, even new ones.
    machine.run_until_success("systemctl", "is-active", "sysinit.target")
    image = machine.run("sh", "-c", BUILD_IMAGE_SCRIPT).strip()
    machine.stop()
    (root / "etc/machine-id").write_text("uninitialized\n")
    for name in ("etcd", "etcdctl", "etcdutl"):
        (root / "usr/local/bin" / name).unlink()
    apply_ignition_and_boot(
        machine, replace(spec, image=image, version=tools.query_etcd_version(require_etcd()))
    )


def apply_ignition_and_boot(machine: Container, spec: MemberSpec) -> None:
    """Let Ignition set up the machine, as it does in the initramfs, and boot it."""
    IgnitionMachine(machine.folder / "ignition", machine.upper_dir).apply(ignition.render(spec, b""))
    shutil.rmtree(machine.upper_dir / "etc/selinux")
    machine.start()
