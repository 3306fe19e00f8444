"""Write the output of the Lambda functions to their log groups, as Lambda does."""

from __future__ import annotations

import contextlib
import queue
import time
from pathlib import Path
from typing import Any

from playground.server import internals
from playground.server.cloudwatch import alarms
from playground.server.internals import Record

LINE_BREAK_MARKER = "\x1f"
"""The character that stands for a line break inside a log record, because Lambda keeps each record in one event."""
LOGGING_SETUP_CODE = f"""
import logging

class SingleEventHandler(logging.StreamHandler):
    def format(self, record):
        return super().format(record).replace("\\r", "\\n").replace("\\n", {LINE_BREAK_MARKER!r})

logging.basicConfig(format="[%(levelname)s]\\t%(asctime)s\\t%(message)s", handlers=[SingleEventHandler()])
"""
"""The logging setup that Lambda's runtime performs before it imports a function. Without it, the function's log is
lost."""
END_OF_LOG_MARKER = "\x1e"
"""The character that a function's process writes to its log before each response."""
END_OF_LOG_SETUP_CODE = f"""
import sys

class ResponseStream:
    def __init__(self, stream):
        self.flush, self._write = stream.flush, stream.write

    def write(self, text):
        if not text.startswith('{{"status": "ready"'):
            print({END_OF_LOG_MARKER!r}, file=sys.__stderr__, flush=True)
        self._write(text)

sys.stdout = ResponseStream(sys.stdout)
"""
LOG_LINE_TIMEOUT_SECONDS = 0.25
"""How long to wait for each further log line after a function has responded."""


def get_log_group_name(config: Record) -> str:
    """Return the name of a function's log group."""
    return (config.get("LoggingConfig") or {}).get("LogGroup") or f"/aws/lambda/{config['FunctionName']}"


def write_log_line_and_record_metrics(worker: Any, line: str) -> None:
    """Append a line to a Lambda function's CloudWatch log group, and record any metrics embedded in the line.

    The line is written immediately, whereas ministack would wait until the function returns. The line is dropped if
    the log group does not exist, because no role of this project may create log groups.
    """
    logs, (region, account) = internals.cloudwatch_logs, worker.config["FunctionArn"].split(":")[3:5]
    if group := logs._log_groups._data.get((account, region, get_log_group_name(worker.config))):
        now = int(time.time() * 1000)
        timestamp_fields = ("firstEventTimestamp", "lastEventTimestamp", "lastIngestionTime")
        new_stream: Record = {
            "events": [],
            "uploadSequenceToken": "1",
            "creationTime": now,
            **dict.fromkeys(timestamp_fields),
        }
        stream = group["streams"].setdefault(f"process/{worker._proc.pid}", new_stream)
        logs._append_log_events(stream, [{"timestamp": now, "message": line, "ingestionTime": now}])
        with internals.request_scope(account, region):
            alarms.record_embedded_metrics(line)


def install_function_log_streaming(file: Path) -> None:
    """Patch ministack to stream the output of all Lambda functions to a file and to their log groups."""
    runtime = internals.lambda_runtime
    runtime._PYTHON_WORKER_SCRIPT = LOGGING_SETUP_CODE + END_OF_LOG_SETUP_CODE + runtime._PYTHON_WORKER_SCRIPT

    def forward_stderr(worker: Any) -> None:
        process, lines = worker._proc, worker._stderr_queue
        for line in process.stderr:
            text, marker, _ = line.partition(END_OF_LOG_MARKER)
            text = text.replace(LINE_BREAK_MARKER, "\n")
            if text:
                with file.open("a", encoding="utf-8") as log:
                    log.write(text)
                lines.put(text.rstrip("\n"))
                write_log_line_and_record_metrics(worker, text.rstrip("\n"))
            if marker:
                lines.put(END_OF_LOG_MARKER)
        lines.put(END_OF_LOG_MARKER)

    def collect_invocation_log(worker: Any) -> str:
        """Wait for the remaining log lines of the current invocation, and return its whole log.

        ministack itself would wait only 50 ms for the first line.
        """
        output: list[str] = []
        with contextlib.suppress(queue.Empty):
            while (line := worker._stderr_queue.get(timeout=LOG_LINE_TIMEOUT_SECONDS)) != END_OF_LOG_MARKER:
                output.append(line)
        return "\n".join(output)

    runtime.Worker._read_stderr = forward_stderr
    runtime.Worker._drain_stderr_bounded = collect_invocation_log


def prevent_log_group_recreation() -> None:
    """Patch ministack, so that a Lambda invocation does not recreate a deleted log group.

    The patch also removes the function's output from what ministack logs, because
    ``write_log_line_and_record_metrics`` has already written that output.
    """
    write = internals.lambda_svc._emit_lambda_logs

    def write_if_group_exists(
        function: Record, request_id: str, _: str, *arguments: Any, **keywords: Any
    ) -> None:
        if get_log_group_name(function.get("config") or function) in internals.cloudwatch_logs._log_groups:
            write(function, request_id, "", *arguments, **keywords)

    internals.lambda_svc._emit_lambda_logs = write_if_group_exists
