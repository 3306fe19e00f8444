#!/usr/bin/python3
# ruff: noqa: ANN001, ANN201, BLE001, D103, EXE001, PTH101, PTH103, PTH105, PTH110, PTH116, PTH123
# ruff: noqa: S103 - a program is for everybody to run
# ruff: noqa: E402, F401 - the text of fetch stands there, and needs these imports
# mypy: ignore-errors
"""Installs etcd from an official archive that has one of the sums: install_etcd.py URL SHA256..."""

import hashlib
import io
import os
import pwd
import shutil
import subprocess
import sys
import tarfile
import time
import urllib.request

PROGRAMS = "etcd", "etcdctl", "etcdutl"
FOLDER = "/usr/lib/etcd-resize"
CALLED = "/usr/local/bin"
TOOL = "/etc/etcd-resize/tool.sh"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


from etcd_resize.instance.on_instance import fetch


def unpack(data, folder):
    os.makedirs(folder, exist_ok=True)
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        for member in archive:
            top, _, name = member.name.removeprefix("./").partition("/")
            if top and name in PROGRAMS and member.isfile():
                draft = f"{folder}/.{name}"
                with open(draft, "wb") as file:
                    file.write(archive.extractfile(member).read())
                os.chmod(draft, 0o755)
                os.replace(draft, f"{folder}/{name}")
    subprocess.run([f"{folder}/etcdctl", "version"], check=True, stdout=subprocess.DEVNULL)
    os.stat(f"{folder}/etcd")


def call_by_tool():
    os.makedirs(CALLED, exist_ok=True)
    for name in PROGRAMS:
        if os.path.exists(f"{FOLDER}/{name}"):
            shutil.copy(TOOL, f"{CALLED}/{name}")


def start():
    if "etcd" not in {user.pw_name for user in pwd.getpwall()}:
        subprocess.run(
            ["useradd", "--system", "--home-dir=/var/lib/etcd", "--shell=/usr/sbin/nologin", "etcd"],
            check=True,
        )
    subprocess.run(["systemctl", "daemon-reload"], check=True)
    subprocess.run(["systemctl", "enable", "--now", "etcd"], check=True)


if __name__ == "__main__":
    os.umask(0o022)  # prepare.sh has a stricter one
    url, *sums = sys.argv[1:]
    machine = os.uname().machine
    url = url.replace("{arch}", ARCHITECTURES.get(machine, machine))
    try:
        unpack(fetch(url, *sums), FOLDER)
        call_by_tool()
        start()
    except Exception as problem:
        sys.exit(f"{url.partition('?')[0]}: {problem}")
