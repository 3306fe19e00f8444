"""Passes the variables of ``make user-data`` on to ``etcd-resize user-data``.

    make user-data FILE=user-data.yaml DIALECT=ignition EtcdVersion=3.7.4

``make`` exports what the user types. The user can type any parameter of the stack.
"""

from __future__ import annotations

import os
import sys

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.deployment.documents import declared

if __name__ == "__main__":
    variables = {**os.environ}
    variables["Dialect"] = variables.get("DIALECT") or variables.get("Dialect", "")
    words = [f"{name}={variables[name]}" for name in declared() if variables.get(name)]
    sys.argv[1:] = ["user-data", *filter(None, [os.environ.get("FILE")]), *words]
    sys.exit(main())
