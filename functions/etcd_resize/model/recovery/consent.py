"""Define what the user of a recovery has confirmed, and how a refusal offers to give data up."""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_resize.errors import EtcdResizeError, Refused


@dataclass(frozen=True)
class RecoveryTerms:
    """The facts on which a preview rests. The command sends them back, and the function checks them under its lock."""

    stack_id: str = ""
    recovery_number: int = 0
    cluster_event_id: str = ""
    """The last event or recovery that has held the cluster's lock, apart from this run of the command."""
    settings_event_id: str = ""
    """The last event that has written the stack's settings."""
    is_stack_changing: bool = False
    """Whether CloudFormation reports an operation. One that already hangs must not block the recovery of a quorum."""
    has_quorum: bool = False
    """Whether the cluster works, even if some of its agents do not answer."""
    lost: tuple[str, ...] = ()
    """The instances and the snapshots whose data may be discarded only because the user has given it up."""
    ready_instances: tuple[str, ...] = ()
    """The instances whose agents take part in the recovery, so that the command need not stop them."""
    has_early_snapshot: bool = False
    """Whether the command takes the last snapshot, because it must then stop the quorum through EC2."""


@dataclass(frozen=True)
class GiveUpOffer:
    """The way on from a refusal, at the cost of some data. The command adds its own options to it."""

    names: tuple[str, ...]
    """The members and the snapshots that ``--give-up`` must name, besides those that it already does."""
    purpose: str
    """The beginning of the sentence that ends with the command, such as ``To lose that data instead``."""
    abandon: tuple[str, ...] = ()
    """The members that ``--abandon`` must name."""
    refusal: str = ""
    """The message that precedes the offer, with the remedy that loses nothing."""


class DataAtRisk(Refused):
    """A recovery would discard data that the user may still need. The remedy loses nothing, and ``offer`` does."""

    def __init__(self, text: str, remedy: str, offer: GiveUpOffer) -> None:
        super().__init__(text, remedy)
        self.offer = replace(offer, refusal=str(self))


def find_offer(error: EtcdResizeError) -> GiveUpOffer | None:
    """Return the offer of an error, or of one that it was raised from."""
    return next((cause.offer for cause in error.list_causes() if isinstance(cause, DataAtRisk)), None)
