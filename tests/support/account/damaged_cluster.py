"""Show the resources of a simulated stack that were deleted by hand, and let ``repair`` create them again."""

from __future__ import annotations

import json
from collections.abc import Mapping

from tests.support.account.services import Document
from tests.support.account.services.stacks import ResourceRecord
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.checkout.templates import TEMPLATE
from tests.support.fakes.recovery.simulated_recovery import DELETED_ALARM, SimulatedStack

RESOURCES = {**TEMPLATE["Resources"], DELETED_ALARM.logical_id: {"Type": DELETED_ALARM.type}}
PROCESSED_TEMPLATE = json.loads(json.dumps(TEMPLATE | {"Resources": RESOURCES}, default=str))


class DamagedCluster(SimulatedCluster):
    """A stack that lacks ``world.deleted_resources``, until updates drop them from its template and add them again."""

    world: SimulatedStack

    def __init__(self, world: SimulatedStack) -> None:
        super().__init__(world)
        self.stack.template = PROCESSED_TEMPLATE
        self._added_ids: set[str] = set()
        self.account.responses["update_stack"] = self._update_template
        self.account.before_call = self._run_hook_before_update

    def _run_hook_before_update(self, operation: str, _request: Document) -> None:
        if operation in {"create_change_set", "update_stack"}:
            self.world.before_side_effect()

    def _refresh_stack(self) -> None:
        super()._refresh_stack()
        resources = self.stack.resources
        for deleted in self.world.deleted_resources:
            if deleted.logical_id not in self.stack.template["Resources"]:
                resources.pop(deleted.logical_id, None)
            elif deleted.is_member_stack:
                self._member_stacks[deleted.logical_id].status = "DELETE_COMPLETE"
            else:
                resources[deleted.logical_id] = ResourceRecord(deleted.type, deleted.physical_id)

    def _update_template(self, request: Document) -> None:
        *_, bucket, key = request["TemplateURL"].split("/")
        template = json.load(self.account.s3.get_object({"Bucket": bucket, "Key": key})["Body"])
        self._added_ids = template["Resources"].keys() - self.stack.template["Resources"].keys()
        self.account.cloudformation.update_stack(request)
        if self.stack.status == "UPDATE_COMPLETE":
            world, self.stack.template = self.world, template
            world.deleted_resources = [
                deleted for deleted in world.deleted_resources if deleted.logical_id not in self._added_ids
            ]
        self._added_ids = set()

    def _apply_parameters(self, changes: Mapping[str, str]) -> str:
        replaced = {
            name.replace("Member", "Replace"): "new" for name in self._added_ids & self._member_stacks.keys()
        }
        return super()._apply_parameters({**changes, **replaced}) if changes or replaced else ""
