"""Stop the instances of an old cluster that a recovery had to leave running.

The health function calls this module every minute, and ``planning.fencing`` selects the instances.
"""

from __future__ import annotations

import logging

from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.model.records import State
from etcd_resize.planning.fencing import list_instances_to_fence

logger = logging.getLogger(__name__)


def stop_abandoned_instances(services: Services, state: State) -> None:
    """Ask EC2 to stop each abandoned instance that is running, without waiting for the result.

    A failure is only logged, because the next health check tries again.
    """
    for instance in list_instances_to_fence(state):
        try:
            if services.instances.get_state_and_scheduled_stop(instance).state == "running":
                logger.warning("stopping %s, which may still run a member of the old cluster", instance)
                services.instances.force_stop(instance)
        except Refused as error:
            logger.warning("%s", error)
