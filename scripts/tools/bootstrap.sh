#!/bin/sh
# Puts uv, which installs everything else, into .tools/uv. It comes from PyPI, and pip checks its hash.
# The Makefile runs this script, and so does `sam build` if it finds no uv.
#
# The script takes the first Python of 3.11 or newer, and writes its path into .tools/python. It prefers the system's,
# because distributions build it with optimizations that a Python from pyenv lacks. To choose another one, set
# PYTHON. If this Python has no pip, the script unpacks Debian's or Ubuntu's package of pip into .tools, and does not
# install it. So the script needs no root, and installs nothing outside .tools.
set -eu
cd "$(dirname "$0")/../.."

say() { echo "bootstrap: $*"; }

fail() {
    echo "bootstrap: $*" >&2
    exit 1
}

# Prints the absolute path of the first Python that is new enough. For the Python of a virtual environment, this is the
# Python that created the environment, because .tools/sam can be on the PATH.
find_python() {
    print_path='import os, sys; sys.exit(1) if sys.version_info < (3, 11) else print(os.path.abspath(sys._base_executable))'
    for candidate in ${PYTHON:-/usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11}; do
        "$candidate" -c "$print_path" 2>/dev/null && return
    done
    return 1
}

python=$(find_python) ||
    fail "found no Python 3.11 or newer. Install one, or name it: make PYTHON=/path/to/python3 tools"
say "Python $("$python" -c 'import platform; print(platform.python_version())') at $python"

mkdir -p .tools/uv/bin
scratch=$(mktemp -d .tools/bootstrap.XXXXXX)
trap 'rm -rf "${scratch:?}"' EXIT
if "$python" -c 'import ensurepip' 2>/dev/null; then
    "$python" -m venv "$scratch/pip"
    with_pip=$scratch/pip/bin/python
elif "$python" -m pip --version >/dev/null 2>&1; then
    with_pip=$python
else
    say "this Python has no pip: unpacking it from this system's packages, for this step only"
    "$python" -m scripts.tools.debian "$scratch/pip" python3-pip-whl ||
        fail "found no pip for $python. Check the network, or install pip: sudo apt install python3-venv"
    [ -e /etc/ssl/certs/ca-certificates.crt ] ||
        fail "found no certificates for HTTPS. Install them: sudo apt install ca-certificates"
    PYTHONPATH=$(echo "$scratch"/pip/root/usr/share/python-wheels/pip-*.whl)
    export PYTHONPATH
    with_pip=$python
fi

say "fetching uv"
"$with_pip" -m pip install --quiet --disable-pip-version-check --no-input --require-hashes \
    --requirement requirements/bootstrap.txt --target "$scratch/uv"
"$scratch/uv/bin/uv" --version >/dev/null
touch "$scratch/uv/bin/uv"
echo "$python" >"$scratch/python"
# Rename the files into place, so that a parallel build never finds one half written.
mv -f "$scratch/python" .tools/python
mv -f "$scratch/uv/bin/uv" .tools/uv/bin/uv
