"""Define what the user confirms at the prompt of ``etcd-resize delete``. This module does no I/O."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.report import UNAVAILABLE
from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.deletion.forecast import DeletionForecast


@dataclass(frozen=True)
class DeletionPreview:
    """One observation of a stack that may be deleted."""

    forecast: DeletionForecast
    lost_instances: tuple[MemberInstance, ...] = ()
    """The instances whose unsaved data the user gives up, if no function can report on them."""
    lost_divergences: tuple[Divergence, ...] = ()
    """The diverged members whose data the user gives up."""
    borrowers: tuple[str, ...] = ()
    """The stacks whose running clusters lose their functions."""


def get_terms(preview: DeletionPreview) -> Terms:
    """Return what the deletion destroys, and the outage for which the user may have chosen it.

    The members and their revisions are left out. The gate judges them again, unless the user gives all of them up.
    """
    forecast = preview.forecast
    consequences = [
        Consequence("discard the diverged data of", divergence.instance, divergence.member)
        for divergence in preview.lost_divergences
    ]
    for instance in preview.lost_instances:
        consequences.append(Consequence("discard the unsaved data of", instance.id, instance.label))
        if not instance.is_stopped:
            consequences.append(Consequence("stop", instance.id, instance.label))
    consequences += [
        Consequence("delete the functions that are borrowed by", name) for name in preview.borrowers
    ]

    if not forecast.departure:
        consequences.append(Consequence("delete the whole cluster"))
    if not (forecast.is_followed and forecast.health.has_quorum):
        consequences.append(Consequence("delete the stack without a snapshot from a quorum"))

    has_no_quorum = forecast.health.state == UNAVAILABLE and not forecast.health.has_quorum
    return Terms(consequences, ["the cluster has no quorum"] if has_no_quorum else [])
