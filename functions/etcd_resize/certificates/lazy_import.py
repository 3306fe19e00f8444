"""Defer the import of ``pki`` until it is used."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

__all__ = ["pki"]


class _LazyModule:
    """A proxy that imports a module when one of its attributes is first used."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, attribute: str) -> object:
        return getattr(importlib.import_module(self._name), attribute)


# Importing ``pki`` takes longer than a whole event that signs nothing, so the import is deferred at run time.
if TYPE_CHECKING:
    from etcd_resize.certificates import pki
else:
    pki = _LazyModule("etcd_resize.certificates.pki")
