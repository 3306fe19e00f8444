"""Download etcd's release archive, and keep a copy in the stack's bucket.

Instances download the archive from the bucket, so they need no internet access.
"""

from __future__ import annotations

import logging
from dataclasses import replace

from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.etcd.releases import substitute_architecture_in_url
from etcd_resize.model.specs import ReleaseArchive

logger = logging.getLogger(__name__)


def mirror_and_presign_etcd_archive(
    services: Services, cluster: str, release: ReleaseArchive, architecture: str
) -> ReleaseArchive:
    """Copy etcd's release archive into the stack's bucket, so that instances can download it from there.

    Returns the release with a presigned URL that is valid for an hour. The archive is downloaded only once for each
    cluster. ``architecture`` is EC2's name of the CPU architecture. Raises Refused if the download fails.
    """
    url, name = _get_archive_url_and_name(release, architecture)
    uri = services.snapshots.find_etcd_archive(cluster, name)
    if not uri:
        uri = services.snapshots.upload_etcd_archive(cluster, name, _download_archive(services, url, release))
        logger.info("new instances get etcd from %s", uri)
    return replace(release, url=services.snapshots.presign_get(uri))


def download_etcd_archive_preferring_mirror(
    services: Services, cluster: str, release: ReleaseArchive, architecture: str
) -> bytes:
    """Download etcd's release archive, and verify its checksum.

    The archive comes from the stack's bucket if that has a copy, and otherwise from the internet.
    """
    url, name = _get_archive_url_and_name(release, architecture)
    uri = services.snapshots.find_etcd_archive(cluster, name)
    return _download_archive(services, services.snapshots.presign_get(uri) if uri else url, release)


def _get_archive_url_and_name(release: ReleaseArchive, architecture: str) -> tuple[str, str]:
    """Return the download URL of etcd's release archive, and the name under which the bucket stores it.

    The name begins with the first digits of the release's checksums.
    """
    url = substitute_architecture_in_url(release.url, architecture)
    return url, f"{'-'.join(checksum[:8] for checksum in release.checksums)}/{url.rpartition('/')[2]}"


def _download_archive(services: Services, url: str, release: ReleaseArchive) -> bytes:
    """Download the archive and verify its checksum. Raises Refused if either step fails."""
    try:
        return services.download(url, release.checksums)
    except (OSError, ValueError) as error:
        url_without_query = url.partition("?")[0]
        raise Refused(
            f"cannot download etcd from {url_without_query} ({error})",
            "deploy again, or set EtcdRelease to a mirror",
        ) from error
