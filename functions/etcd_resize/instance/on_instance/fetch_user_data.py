# ruff: noqa: ANN001, ANN201, ARG001, BLE001, D100, D103, LOG015, PTH110, SLF001, TRY400
# ruff: noqa: E402, F401 - the text of fetch stands there, and needs these imports
# mypy: ignore-errors
import hashlib
import json
import logging
import os
import time
import urllib.request

from cloudinit import stages, util

frequency = "always"
handler_version = 2
wanted = {}


def list_types():
    return ["text/x-etcd-resize"]


from etcd_resize.instance.on_instance import fetch


def download(url, sha256):
    # fetch gives up after 45 seconds, but the stack may wait for 14 minutes, and there is no later chance.
    for _ in range(19):
        try:
            return fetch(url, sha256)
        except ValueError:
            raise
        except Exception as problem:
            logging.error("etcd-resize: cannot download the UserData yet: %s", problem)
    return fetch(url, sha256)


def handle_part(cloud, kind, name, text, frequency):
    if kind in list_types():
        wanted.update(json.loads(text))
    kept = cloud.paths.get_ipath() + "/etcd-resize"
    if kind != "__end__" or (frequency == "always" and not os.path.exists(kept)):
        return
    url = wanted["url"]
    sha256 = wanted["sha256"]
    source = cloud.datasource
    short = source.userdata_raw
    try:
        data = fetch("file:" + kept, sha256) if os.path.exists(kept) else download(url, sha256)
        util.write_file(kept, data, 0o600)
        source.userdata_raw = data
        source.userdata = None
        init = stages.Init()
        init.read_cfg()
        init.datasource = source
        init._consume_userdata(frequency)
    except Exception as problem:
        logging.error("etcd-resize: cannot use the UserData from %s: %s", url.partition("?")[0], problem)
    source.userdata_raw = short
    source.userdata = None
