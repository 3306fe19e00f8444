"""Look up the etcd release for new members, and make sure that they can download it."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from dataclasses import replace

from etcd_resize.cloudformation.member_spec import (
    choose_etcd_source,
)
from etcd_resize.cloudformation.properties import Settings
from etcd_resize.engine.etcd_archive import mirror_and_presign_etcd_archive
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import (
    with_published_etcd_releases,
)
from etcd_resize.errors import REPLACE_ALL_COMMAND, InvalidRequest, Refused
from etcd_resize.etcd import releases
from etcd_resize.instance import userdata
from etcd_resize.model.aws.instances import ImageDescription
from etcd_resize.model.records import (
    StoredSettings,
)
from etcd_resize.model.specs import MemberSpec
from etcd_resize.resources.settings.markers import replaces_all_members

PACKAGE_MIRROR_BY_IMAGE_OWNER = {
    "136693071363": "https://cdn-aws.deb.debian.org",
    "099720109477": "http://us-east-1.ec2.archive.ubuntu.com",
}
"""The package mirrors of the Debian and Ubuntu images, by the AWS account that owns the images."""
_PROXY_PATTERN = re.compile(
    rb"^(?!\s*#).*(?:https?_proxy|::proxy|acquire::.*proxy)", re.IGNORECASE | re.MULTILINE
)
"""Matches a line of ``BaseUserData`` that configures a proxy for the instances."""
_CUSTOM_MIRROR_PATTERN = re.compile(rb"^apt:|/etc/apt/", re.MULTILINE)
"""Matches a line that configures a different package mirror."""

logger = logging.getLogger(__name__)


def _should_look_up_etcd_releases(settings: Settings, record: StoredSettings, version: str) -> bool:
    """Return whether to look for etcd releases that are newer than the known ones.

    A stack that pins its etcd never looks. A new cluster looks if it installs etcd's official archives. A running
    cluster looks if all its members are replaced, or if it runs a release that is newer than all known ones.
    """
    if settings.version.name or settings.release or settings.image:
        return False
    if not version:
        return not record.published_releases and choose_etcd_source(settings, None).release is not None
    known = {**record.published_releases, **releases.ARCHIVE_CHECKSUMS}
    is_behind = version not in known and not releases.find_newer_patch_release(version, known)
    return is_behind or replaces_all_members(record, settings.size)


def add_published_etcd_releases(
    services: Services, settings: Settings, record: StoredSettings, version: str
) -> StoredSettings:
    """Look up newer patch releases of etcd if necessary, and return ``record`` with their checksums added.

    ``version`` is the etcd version of the cluster, or empty for a new cluster. The archive of the release that new
    members will get is copied into the bucket. If the lookup or the download fails, they get a known release
    instead, and the record of a new cluster gets a warning.
    """
    if not _should_look_up_etcd_releases(settings, record, version):
        return record

    # The cached lookup hides a failure, which a new cluster must report.
    look_up = services.find_published_releases if version else services.fetch_newer_releases
    try:
        published = {**record.published_releases, **look_up(version or releases.DEFAULT_VERSION)}
        etcd = choose_etcd_source(with_published_etcd_releases(settings, published), version or None)
        if etcd.version in published and etcd.release:
            mirror_and_presign_etcd_archive(services, settings.cluster, etcd.release, record.architecture)
    except (InvalidRequest, Refused) as error:
        if version:
            logger.warning("%s", error)
            return record
        warning = (
            f"the cluster starts on etcd {releases.DEFAULT_VERSION}, which may be outdated: {error.problem.text}."
            f" If etcd-resize status names a newer patch release, run {REPLACE_ALL_COMMAND}"
        )
        return replace(record, warnings=(*record.warnings, warning))
    return replace(record, published_releases=published)


def mirror_etcd_and_iter_download_urls(
    services: Services, settings: Settings, spec: MemberSpec, image: ImageDescription
) -> Iterator[str]:
    """Yield the URL from which new instances download etcd, so that the caller can test its reachability.

    Nothing is yielded if the URL is unknown or cannot be tested. Unless the user has configured another source,
    this copies etcd's archive into the bucket, and yields its presigned URL.
    """
    user_data = (
        settings.base_user_data
        + b"\n"
        + userdata.decode_user_data_and_strip_comments(settings.base_user_data)
    )

    if spec.release and not settings.release:
        yield mirror_and_presign_etcd_archive(
            services, settings.cluster, spec.release, image.architecture
        ).url
    elif settings.public_addresses or _PROXY_PATTERN.search(user_data):
        # The proxy function has no public address and no HTTP proxy, so it cannot test the URL.
        return
    elif spec.release:
        yield spec.release.url
    elif spec.image:
        yield f"https://{spec.image.partition('/')[0]}"
    elif image.owner in PACKAGE_MIRROR_BY_IMAGE_OWNER and not _CUSTOM_MIRROR_PATTERN.search(user_data):
        yield PACKAGE_MIRROR_BY_IMAGE_OWNER[image.owner]
