"""Pass the variables of ``make user-data`` to ``etcd-resize user-data``.

    make user-data FILE=user-data.yaml DIALECT=ignition EtcdVersion=3.7.4

``make`` exports the variables on its command line, and each parameter of the stack can be one of them.
"""

from __future__ import annotations

import os
import sys

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.deployment.release_template import get_parameter_types

if __name__ == "__main__":
    variables = {**os.environ}
    variables["Dialect"] = variables.get("DIALECT") or variables.get("Dialect", "")
    words = [f"{name}={variables[name]}" for name in get_parameter_types() if variables.get(name)]
    sys.argv[1:] = ["user-data", *filter(None, [os.environ.get("FILE")]), *words]
    sys.exit(main())
