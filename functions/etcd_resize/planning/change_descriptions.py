"""Decide which requests and steps count as changes, and describe them for ``etcd-resize logs --changes``.

A request is a change unless it is read-only or listed in ``UNLOGGED_REQUESTS``. A new request is therefore logged under
its wire name until ``describe_request`` has a case for it. A subject must never be a key, a prefix, a value or a
password. A user can type any of them in place of a name, so each subject passes ``omit_invalid_subject``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from etcd_resize.errors import (
    EtcdResizeError,
    Forbidden,
    GaveUp,
    InvalidRequest,
    MalformedRecord,
    Refused,
    Unavailable,
    Unfinished,
)
from etcd_resize.model import plan
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.certificates import certificate_operations as certificates
from etcd_resize.model.change_record import (
    BEGIN_REPLACEMENT,
    CALLER_KEY,
    ROLLBACK_ACTIONS,
    UNKNOWN_CALLER,
    UPDATE_SETTINGS,
    ChangedSetting,
    Outcome,
)
from etcd_resize.model.formats.operation import FunctionOperation
from etcd_resize.model.formats.serialization import from_dict
from etcd_resize.model.health.divergence import IsolationRequest
from etcd_resize.model.maintenance import maintenance_operations as maintenance
from etcd_resize.model.membership import Member, format_hex_id
from etcd_resize.model.records import StoredSettings
from etcd_resize.model.recovery import prefix_restore
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize.planning.access.users import USER_NAME_PATTERN

UNLOGGED_REQUESTS = frozenset[type](
    {
        # These change neither users, certificates, members nor keys.
        maintenance.AutoDefragment,
        maintenance.CheckSnapshot,
        maintenance.CreateSnapshot,
        maintenance.DefragmentAll,
        maintenance.Idle,
        maintenance.SnapshotAndAutoDefragment,
        maintenance.SurveyOldMembers,
        maintenance.UploadMemberLogs,
        prefix_restore.BeginHistory,
        prefix_restore.BeginRestore,
        prefix_restore.CompareKeys,
        prefix_restore.CompareRange,
        prefix_restore.CreateSecret,
        prefix_restore.ReadHistory,
        # These usually change nothing, so each of their changes is logged where it happens.
        certificates.RenewStackCertificates,
        maintenance.CheckHealth,
    }
)
_REPLACEMENT_PROPERTIES = frozenset({"Replacements", "AutomaticReplacement"})
_REFUSAL_KEYS = frozenset({"Refused", "Nothing"})
_IDENTITY_PATTERN = re.compile(r"arn:aws[a-z-]{0,12}:(?:iam|sts)::[0-9]{12}:[!-~]{1,600}")
_STACK_NAME_PATTERN = re.compile(r"[A-Za-z0-9-]{1,128}")


class Change(NamedTuple):
    """An action, and the name of the user, client, member or snapshot that it concerns."""

    action: str
    subject: str = ""
    settings: tuple[ChangedSetting, ...] = ()


def identify_caller(event: Mapping[str, Any]) -> str:
    """Return who has sent an event, according to the event itself."""
    if CALLER_KEY in event:
        identity = str(event[CALLER_KEY])
        return identity if _IDENTITY_PATTERN.fullmatch(identity) else UNKNOWN_CALLER

    if "RequestType" in event and "StackId" in event:
        return "CloudFormation"
    if event.get("detail-type") == "Scheduled Event":
        return "schedule"
    if event == certificates.RenewStackCertificates().build_event():
        return "schedule or command"
    return UNKNOWN_CALLER


def identify_stack(event: Mapping[str, Any], request: FunctionOperation[Any] | None) -> str:
    """Return the name of the stack that an event concerns, or an empty string if it has no valid one."""
    if request:
        name = str(getattr(request, "stack", "")).rpartition("/")[2]
    else:
        name = parse_stack_name(str(event.get("StackId", "")))
    return name if _STACK_NAME_PATTERN.fullmatch(name) else ""


def list_request_types(base: Any = FunctionOperation) -> Iterator[Any]:
    """Yield all subclasses of ``base``, each before its own subclasses."""
    for request_type in base.__subclasses__():
        yield request_type
        yield from list_request_types(request_type)


def parse_request(function: str, event: Mapping[str, Any]) -> FunctionOperation[Any] | None:
    """Return the request that an event to this function contains, or None if it has no well-formed one.

    Raise InvalidRequest if it has several, because the log could then name another one than the function runs.
    """
    matches = [
        request_type
        for request_type in list_request_types()
        if getattr(request_type, "function", "") == function and _contains_request(event, request_type)
    ]
    if len(matches) > 1:
        raise InvalidRequest("the event must have only one request")
    if not matches:
        return None

    (request_type,) = matches
    try:
        request: FunctionOperation[Any] = from_dict(request_type, _get_body(event, request_type))
    except MalformedRecord:
        return None
    return request


def _contains_request(event: Mapping[str, Any], request_type: type[FunctionOperation[Any]]) -> bool:
    body = _get_body(event, request_type)
    if not isinstance(body, Mapping):
        return False
    if "wire_name" in vars(request_type):
        return body.get("action") == request_type.wire_name

    # A request needs no name if it has an envelope to itself.
    return "envelope" in vars(request_type) and not request_type.__subclasses__()


def _get_body(event: Mapping[str, Any], request_type: type[FunctionOperation[Any]]) -> object:
    return event.get(request_type.envelope) if request_type.envelope else event


def describe_request(request: FunctionOperation[Any], response: Mapping[str, Any]) -> Change | None:  # noqa: C901, PLR0911, PLR0912 - one case for each request
    """Describe the change that a request asks for, or return None for a read, a preview or a poll.

    ``response`` is empty if the function has raised an error.
    """
    if request.is_read_only or type(request) in UNLOGGED_REQUESTS or getattr(request, "dry_run", False):
        return None

    match request:
        case maintenance.AddUser():
            return Change("add administrator" if request.root == "yes" else "add user", request.user)
        case maintenance.AddUserWithPrefixes():
            return Change("add user", request.user)
        case maintenance.ChangeUser():
            return Change("change user", request.user)
        case maintenance.RemoveUser():
            return Change("remove user", request.user)
        case maintenance.EnableAuthentication():
            return Change("enable authentication")
        case maintenance.DisableAuthentication():
            return Change("disable authentication")
        case maintenance.CompactAndDefragment():
            return Change("compact history")
        case maintenance.RemoveOldMember():  # A removal has its own line, which names the member.
            return None if "Steps" in response else Change("remove old member")
        case maintenance.ReadHealthReport():
            return Change("restart instance", ",".join(request.restarted)) if request.restarted else None
        case certificates.RenewCertificate():
            return Change("renew certificate", request.name)
        case certificates.IssueCertificate():
            return Change("issue certificate", request.name)
        case certificates.RevokeCertificates():
            is_partial = request.old or request.serial
            return Change("revoke some certificates" if is_partial else "revoke certificates", request.name)
        case certificates.DisconnectClients():
            return Change("disconnect clients")
        case IsolationRequest():
            return Change("isolate members", ",".join(request.members))
        case RecoveryRequest():
            return _describe_recovery(request, response)
        case prefix_restore.WriteKeys():
            return _describe_prefix_restore(request, response)
    return Change(request.wire_name or request.envelope)


def omit_invalid_subject(change: Change, request: FunctionOperation[Any], outcome: Outcome) -> Change:
    """Return the change that a request asks for, without its subject if that may be something other than a name.

    A request that is done has validated its subject, which may be a user or a snapshot that another tool has named.
    """
    if isinstance(request, IsolationRequest):  # It is also done if it names an unknown member.
        is_valid = all(USER_NAME_PATTERN.fullmatch(name) for name in request.members)
    elif isinstance(request, maintenance.ReadHealthReport):  # The function does not look these members up.
        is_valid = all(USER_NAME_PATTERN.fullmatch(name) for name in request.restarted)
    else:
        is_valid = outcome == Outcome.DONE or bool(USER_NAME_PATTERN.fullmatch(change.subject))
    return change if is_valid else Change(change.action)


def describe_failed_stack_event(
    event: Mapping[str, Any], error: BaseException, changed_names: Sequence[str]
) -> Change | None:
    """Describe the operation that an error has ended, or return None unless the event is CloudFormation's.

    The settings that it was to change are listed without values, because a refused value may be a misplaced secret.
    """
    request_type = event.get("RequestType")
    if request_type not in ("Create", "Update", "Delete") or isinstance(error, Unfinished):
        return None

    settings = [ChangedSetting(name) for name in changed_names]
    return _describe_settings(f"{str(request_type).lower()} stack", settings)


def describe_stored_update(
    previous: StoredSettings, current: StoredSettings, settings: Sequence[ChangedSetting]
) -> list[Change]:
    """Describe the settings that an update or a rollback has stored, and the members that it replaces."""
    replaced = _list_replaced_members(previous, current)
    if replaced:
        settings = [setting for setting in settings if setting.name not in _REPLACEMENT_PROPERTIES]

    changes = []
    if settings:
        changes.append(_describe_settings(UPDATE_SETTINGS, settings))
    if replaced:
        changes.append(Change(BEGIN_REPLACEMENT, ",".join(replaced)))

    if current.origin == "rollback":
        return [change._replace(action=ROLLBACK_ACTIONS[change.action]) for change in changes]
    return changes


def _describe_settings(action: str, settings: Sequence[ChangedSetting]) -> Change:
    return Change(action, ",".join(setting.name for setting in settings), tuple(settings))


def _list_replaced_members(previous: StoredSettings, current: StoredSettings) -> list[str]:
    """Return the names of the members that both settings have, and whose replacement markers have changed."""
    cluster = dict(current.properties)["ClusterName"]
    size = min(int(dict(record.properties)["ClusterSize"]) for record in (previous, current))

    markers = zip(current.previous_markers.current[:size], current.markers.current, strict=False)
    return [f"{cluster}-{number}" for number, (old, new) in enumerate(markers, 1) if old != new]


def _describe_recovery(request: RecoveryRequest, response: Mapping[str, Any]) -> Change | None:
    if request.readmits:  # The command asks for this whether or not a member has returned.
        returned = response.get("Returned")
        return Change("readmit members", returned) if returned else None

    action = "restore cluster" if request.snapshot else "repair cluster"
    if response.get("Replace") == "all":  # Only the next stack update loads the data.
        action = "begin restore" if request.snapshot else "begin repair"
    return Change(action, _get_file_name(request.snapshot))


def describe_snapshot_restore(uri: str) -> Change:
    """Describe the command that starts a cluster from a snapshot. The request of a creation or a repair names none."""
    return Change("request restore", _get_file_name(uri))


def _describe_prefix_restore(request: prefix_restore.WriteKeys, response: Mapping[str, Any]) -> Change | None:
    """Describe only the first and the last of the requests that write keys, and any that fails."""
    if "Progress" not in response:
        return Change("restore prefix")

    finished_batches = from_dict(prefix_restore.PrefixRestoreProgress, response["Progress"]).finished_batches
    if finished_batches >= len(request.plan.batches):
        return Change("restore prefix")
    if finished_batches and not request.progress.finished_batches:
        return Change("begin prefix restore")
    return None


def _get_file_name(uri: str) -> str:
    """Return the last part of a URI's path. A query could contain a signature."""
    return uri.partition("?")[0].rpartition("/")[2]


def describe_step(  # noqa: C901, PLR0911 - one case for each step
    step: plan.Step, generations: Mapping[str, plan.Generation] | None = None
) -> Change | None:
    """Describe how a step changes a member, or return None if it does not.

    An action begins with "request" if the step does not wait for its effect. ``generations`` is that of the plan.
    """
    match step:
        case plan.JoinCommand(state="new"):
            return Change("request first member", step.desired.name)
        case plan.AddLearner():
            learner = _add_generation("learner", [step.identity.address], generations)
            return Change(f"add {learner}", step.identity.name)
        case plan.Promote():
            member = _add_generation("member", step.member.hosts, generations)
            return Change(f"add {member}", _get_member_name(step.member))
        case plan.RemoveMember():
            member = _add_generation("member", step.member.hosts, generations)
            return Change(f"remove {member}", _get_member_name(step.member))
        case plan.RestartMember() | plan.Drain():
            return Change("restart member", _get_member_name(step.member))
        case plan.RenewMemberCertificate():
            return Change("renew member certificate", _get_member_name(step.member))
        case plan.StopEtcd():
            return Change("request member stop", step.desired.name)
        case plan.StartInstance():
            return Change("request instance start", step.desired.name)
        case plan.RebootInstance():
            return Change("request instance reboot", step.desired.name)
        case plan.ReplaceMember():
            return Change("request replacement", step.desired.name)
        case plan.ReplaceAllMembers():
            return Change("request replacement", "all")
    return None


def _add_generation(
    noun: str, addresses: Iterable[str], generations: Mapping[str, plan.Generation] | None
) -> str:
    """Put "old" or "new" before the noun if the member with these addresses takes part in a replacement."""
    for address in addresses:
        if generations and address in generations:
            return f"{generations[address]} {noun}"
    return noun


def _get_member_name(member: Member) -> str:
    """Return the name of a member, or its ID if it has never started."""
    return member.name or format_hex_id(member.id)


def judge_response(
    request: FunctionOperation[Any], response: Mapping[str, Any], error: BaseException | None
) -> Outcome:
    """Return the outcome of a request. ``error`` is what the function has raised, or has put into the response."""
    if isinstance(request, maintenance.ReadHealthReport):  # The command has made the change itself.
        return Outcome.FAILED if request.has_restart_failed else Outcome.DONE

    is_complete = not (error or response.keys() & {*_REFUSAL_KEYS, *request.refusal_keys})

    if isinstance(request, prefix_restore.WriteKeys):  # A refusal can follow the first batches.
        if not is_complete:
            return Outcome.FAILED
        progress = from_dict(prefix_restore.PrefixRestoreProgress, response["Progress"])
        return Outcome.FAILED if progress.too_large.count else Outcome.DONE

    if error:
        return judge_error(error)
    if not is_complete:
        return Outcome.REFUSED
    return Outcome.FAILED if response.get("Unfinished") or "NoData" in response else Outcome.DONE


def judge_error(error: BaseException) -> Outcome:
    """Return whether an error is a refusal. A timeout, a failed call and a bug are failures, also as its cause."""
    if not isinstance(error, EtcdResizeError) or error.problem.kind == Forbidden.kind:
        return Outcome.FAILED

    is_refusal = all(
        isinstance(cause, Refused | InvalidRequest)
        and not isinstance(cause, Forbidden | GaveUp | Unavailable)
        for cause in error.list_causes()
    )
    return Outcome.REFUSED if is_refusal else Outcome.FAILED
