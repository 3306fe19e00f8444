"""Infer the revision of the service role that a stack of release 0.6 or earlier needs.

Later releases declare the revision in the metadata of their template. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

REVISION_OF_RELEASE = {"0.6.0": 20}
"""The required revision by release. Releases before 0.6 work with every revision."""


def infer_role_revision(template: Mapping[str, Any]) -> int:
    """Return the revision of the service role that a template needs, judging by the template's release.

    Return 0 if that release works with every revision.
    """
    return REVISION_OF_RELEASE.get(get_template_release(template), 0)


def get_template_release(template: Mapping[str, Any]) -> str:
    """Return the etcd-resize version that a stack's template belongs to, or an empty string if it names none."""
    return str(template.get("Resources", {}).get("Settings", {}).get("Properties", {}).get("Release", ""))
