"""Serve the public parameters of Systems Manager that name the newest machine images."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from playground.machines import images
from playground.server import internals


def install_public_ami_ssm_parameters(file: Path) -> None:
    """Patch ministack to serve the AMI IDs of Debian and Ubuntu as public SSM parameters.

    A test can override the AMI IDs at any time in the JSON file `file`.
    """
    look_up = internals.ssm._public_parameter
    public_images = internals.ssm._PUBLIC_AMI_PARAMETERS

    def get_public_parameter(name: str) -> Any:
        overrides = json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}
        public_images.update(
            {
                image: overrides.get(image, images.derive_image_id(image))
                for image in images.PUBLIC_SSM_PARAMETERS
            }
        )
        return look_up(name)

    internals.ssm._public_parameter = get_public_parameter
