"""Simulate Parameter Store. Every parameter exists and names an image, unless a test lists it as missing."""

from __future__ import annotations

from tests.support.account.services import Document, build_error
from tests.support.fakes.builders.events import IMAGE_ID


class SsmService:
    def __init__(self) -> None:
        self.missing_names: set[str] = set()

    def get_parameter(self, request: Document) -> Document:
        if request["Name"] in self.missing_names:
            raise build_error("ParameterNotFound")
        return {"Parameter": {"Name": request["Name"], "Value": IMAGE_ID}}

    def get_parameters(self, request: Document) -> Document:
        return {"InvalidParameters": [name for name in request["Names"] if name in self.missing_names]}

    def put_parameter(self, request: Document) -> None:
        self.missing_names.remove(request["Name"])
