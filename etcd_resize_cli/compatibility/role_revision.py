"""Infer the revision of the service role that a stack of release 0.6 or earlier needs.

Later releases declare the revision in the metadata of their template. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

REVISION_OF_RELEASE = {"0.6.0": 20}
"""The required revision by release. Releases before 0.6 work with every revision."""


def infer_role_revision(template: Mapping[str, Any]) -> int:
    """Return the revision that the template's release needs, or 0 if it works with every revision."""
    return REVISION_OF_RELEASE.get(get_template_release(template), 0)


def get_template_release(template: Mapping[str, Any]) -> str:
    """Return the release that the template belongs to, or an empty string if it names none."""
    return str(template.get("Resources", {}).get("Settings", {}).get("Properties", {}).get("Release", ""))
