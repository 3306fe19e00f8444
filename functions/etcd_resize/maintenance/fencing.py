"""Stop and keep track of the instances of an old cluster that a recovery had to leave running.

The health function tries to stop them every minute, and ``planning.recovery.fencing`` selects the instances.
"""

from __future__ import annotations

import logging

from etcd_resize import change_log
from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.records import State
from etcd_resize.planning.change_descriptions import Change
from etcd_resize.planning.recovery.fencing import list_instances_to_fence

logger = logging.getLogger(__name__)


def stop_abandoned_instances(services: Services, state: State) -> None:
    """Ask EC2 to stop each abandoned instance that is running, without waiting for the result.

    A failure is only logged, because the next health check tries again.
    """
    for instance in list_instances_to_fence(state):
        try:
            if services.instances.get_state_and_scheduled_stop(instance).state == "running":
                logger.warning("stopping %s, which may still run a member of the old cluster", instance)
                with change_log.log_attempt(Change("request instance stop", instance)):
                    services.instances.force_stop(instance)
        except Refused as error:
            logger.warning("%s", error)


def find_terminated_abandoned_instances(services: Services, state: State) -> set[str]:
    """Return the IDs of the abandoned instances that EC2 has finished terminating.

    An instance is left out if EC2 does not report its state, because it may still be running.
    """
    terminated = set()
    for instance in list_instances_to_fence(state):
        try:
            status = services.instances.get_state_and_scheduled_stop(instance)
        except Refused as error:
            logger.warning("%s", error)
            continue
        if status.state == TERMINATED and not status.is_shutting_down:
            terminated.add(instance)
    return terminated
