"""Define the machine images of the local AWS, and what machines with these images run.

A stack refers to an image through one of Debian's public SSM parameters
(https://wiki.debian.org/Cloud/AmazonEC2Image). The local AWS resolves the parameter to a fake image ID.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

ARCHITECTURES = ("arm64", "amd64")
PUBLIC_IMAGE_DATE = datetime.now(UTC).date() - timedelta(days=20)
"""The day on which the public images were published. All other images follow within 16 days, so none is brand new."""


@dataclass(frozen=True)
class DebianRelease:
    """A Debian release, with its number, its codename and the version of its etcd package."""

    number: int
    codename: str
    etcd_version: str

    def get_ssm_parameter_name(self, architecture: str = ARCHITECTURES[0]) -> str:
        """Return the name of the SSM parameter for this release, for use as the stack's ImageId."""
        return f"/aws/service/debian/release/{self.number}/latest/{architecture}"

    @property
    def image_ids(self) -> tuple[str, ...]:
        """Return the fake AMI IDs of this Debian release, one for each CPU architecture.

        These are the default IDs. A test can point the SSM parameters at other IDs.
        """
        return tuple(
            derive_image_id(self.get_ssm_parameter_name(architecture)) for architecture in ARCHITECTURES
        )


BOOKWORM, TRIXIE = DebianRelease(12, "bookworm", "3.4.23"), DebianRelease(13, "trixie", "3.5.16")
DEBIAN_RELEASES = (BOOKWORM, TRIXIE)


UBUNTU_SSM_PARAMETER = "/aws/service/canonical/ubuntu/server/24.04/stable/current/arm64/hvm/ebs-gp3/ami-id"
"""The SSM parameter of an Ubuntu image. A machine with this image still runs Debian, but its root device has a
different name."""


def root_device(image: str) -> str:
    """Return the name of the image's root device."""
    return "/dev/sda1" if image == derive_image_id(UBUNTU_SSM_PARAMETER) else "/dev/xvda"


def get_architecture(image: str) -> str:
    """Return the CPU architecture that EC2 reports for an image. Its machines run the host's programs regardless."""
    return "x86_64" if "-amd64-" in get_name(image) else "arm64"


def get_name(image: str) -> str:
    """Return the name of a Debian image, as Debian publishes it. Any other image is named after its ID."""
    names = {
        image_id: f"debian-{debian.number}-{architecture}-{PUBLIC_IMAGE_DATE:%Y%m%d}-1"
        for debian in DEBIAN_RELEASES
        for architecture, image_id in zip(ARCHITECTURES, debian.image_ids, strict=True)
    }
    return names.get(image, image)


def get_owner_account(image: str) -> str:
    """Return the AWS account that publishes a Debian or Ubuntu image, or an empty string for other images."""
    if image == derive_image_id(UBUNTU_SSM_PARAMETER):
        return "099720109477"
    return (
        "136693071363" if image in {derive_image_id(parameter) for parameter in PUBLIC_SSM_PARAMETERS} else ""
    )


def derive_image_id(parameter: str) -> str:
    """Return the fake image ID to which the local AWS resolves an SSM parameter."""
    return "ami-" + hashlib.sha256(parameter.encode()).hexdigest()[:17]


def get_creation_date(image: str) -> str:
    """Return a fake creation date for an AMI, in ISO 8601 format.

    All public Debian and Ubuntu images have the same date. Any other image is newer, and the last hexadecimal digit
    of its ID determines the day.
    """
    days_later = 0 if get_owner_account(image) else int(image[-1], 16) + 1
    return f"{PUBLIC_IMAGE_DATE + timedelta(days=days_later)}T00:00:00.000Z"


PUBLIC_SSM_PARAMETERS = (
    *(
        debian.get_ssm_parameter_name(architecture)
        for debian in DEBIAN_RELEASES
        for architecture in ARCHITECTURES
    ),
    UBUNTU_SSM_PARAMETER,
)
