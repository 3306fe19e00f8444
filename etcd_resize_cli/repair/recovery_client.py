"""Send the requests of one repair or restore to the provider function, and turn its refusals into errors."""

from __future__ import annotations

from collections.abc import Sequence

from botocore.exceptions import ClientError

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.recovery.consent import GiveUpOffer
from etcd_resize.model.recovery.preview import RecoverySource
from etcd_resize.model.recovery.request import RecoveryReply, RecoveryRequest
from etcd_resize.planning.recovery.durations import TIME_LIMIT_REMEDY
from etcd_resize_cli.errors import CommandError, FunctionTimeoutError
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.terminal.interruptions import report_if_interrupted

UNFINISHED_RECOVERY_NOTE = (
    "The recovery may not have finished, so etcd may be stopped, and no lost member has been replaced."
    " For the next step, run etcd-resize status"
)
STOPPED_AFTER_TIMEOUT_NOTE = (
    f"etcd may be stopped. In a minute, run this again, or bring the cluster back with {REPAIR_COMMAND}"
)


class RecoveryRefusedError(CommandError):
    """A recovery has been refused, and the function is no longer at work on it."""

    def __init__(self, text: str, offer: GiveUpOffer | None = None) -> None:
        super().__init__(text)
        self.offer = offer


class SourceFailedError(CommandError):
    """The cluster could not start from the source that the user had confirmed. Another source may work."""

    def __init__(self, text: str, source: RecoverySource) -> None:
        super().__init__(text)
        self.source = source


def invoke_until_finished(
    operations: StackOperations, request: RecoveryRequest, interruption_notes: Sequence[str] = ()
) -> RecoveryReply:
    """Send a recovery request to the provider function, and return the final response.

    The request is repeated while the function reports that it has not finished. Raise CommandError if it fails.
    """
    notes = [] if request.dry_run else [UNFINISHED_RECOVERY_NOTE, *interruption_notes]
    is_continuation = False
    while True:
        response = _invoke_once(operations, request, notes)

        if "FailedSource" in response:
            raise SourceFailedError(response["Refused"], response["FailedSource"])
        if "Refused" in response:
            # A function that fails before it has read the state cannot know that an earlier one has stopped etcd.
            text = "\n".join([response["Refused"], *(notes[:1] if is_continuation else ())])
            raise RecoveryRefusedError(text, response.get("Offer"))
        if "Unfinished" not in response:
            return response
        is_continuation = True


def _invoke_once(
    operations: StackOperations, request: RecoveryRequest, notes: Sequence[str]
) -> RecoveryReply:
    try:
        with report_if_interrupted(*notes):
            return operations.send_recovery_request(request)
    except FunctionTimeoutError as error:
        state = "Nothing has changed" if request.dry_run else STOPPED_AFTER_TIMEOUT_NOTE
        raise CommandError(f"{error}. {state}. If it times out again, {TIME_LIMIT_REMEDY}") from error
    except (ClientError, CommandError) as error:  # The function may have run in part.
        if notes and not hasattr(error, "__notes__"):
            error.add_note(UNFINISHED_RECOVERY_NOTE)
        raise
