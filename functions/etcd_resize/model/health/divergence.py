"""Define the record of a member that may have writes which the stack's cluster lacks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from etcd_resize.model.formats.operation import FunctionOperation

DivergenceKind = Literal["split", "dropped", "ahead", "stranded"]


@dataclass(frozen=True)
class Divergence:
    """The evidence that the data of one of the stack's members must be saved before anything replaces it."""

    member: str
    """The member's name."""
    instance: str
    kind: DivergenceKind
    """What has happened to the member.

    - ``split``: it has answered as a member of another cluster.
    - ``dropped``: the cluster has lost all its recorded members but one, through removals or ``--force-new-cluster``.
    - ``ahead``: it does not serve, and has a higher revision than the members that do.
    - ``stranded``: it agrees with the records, but so many members have split off that the others have no majority.
    """
    cluster_id: str = ""
    """The ID of the cluster to which the member's data belongs, in hexadecimal."""
    revision: int = 0
    """The revision of the member's data, or 0 if it is unknown."""
    cluster_revision: int = 0
    """The revision of the stack's cluster when the divergence was found, or 0 if it is unknown. The current revision
    would say less, because the cluster reuses the numbers of the writes that it lacks."""
    snapshot: str = ""
    """The URI of the member's saved database, or empty if it has not been saved."""

    @property
    def is_contested(self) -> bool:
        """Return whether the member's data has as good a claim to be the right one as that of the cluster."""
        return self.kind == "stranded" or (self.kind != "split" and self.revision > self.cluster_revision)


class IsolationRequest(FunctionOperation[dict[str, str]]):
    """Stop the etcd of diverged members, and save their databases. The response has the URIs by member."""

    function = "resize"
    envelope = "isolate"

    stack: str
    """The prefix of the stack's stored state."""
    members: tuple[str, ...]
    """The names of the members that the user has confirmed."""
