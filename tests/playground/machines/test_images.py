"""Test the machine images of the local AWS."""

from __future__ import annotations

from datetime import UTC, datetime

from playground.machines import images


def test_images_are_a_few_days_old_and_the_public_ones_are_the_oldest() -> None:
    image_ids = (images.TRIXIE.image_ids[0], "ami-0fedcba9876543210", "ami-0fedcba987654321f")
    public, older, newer = (
        (datetime.now(UTC) - datetime.fromisoformat(images.get_creation_date(image))).days
        for image in image_ids
    )
    assert 30 > public > older > newer > 2
