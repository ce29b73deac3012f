"""The process that runs the user's code. `crates/python/src/child.rs` has the other side and the protocol."""

from __future__ import annotations

import array
import base64
import contextlib
import faulthandler
import gc
import hashlib
import importlib
import io
import json
import os
import resource
import struct
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, NoReturn

from weir import _bundle
from weir.functions import FunctionContext

if TYPE_CHECKING:
    from weir._evaluate import Evaluator

_LENGTH = struct.Struct("<Q")
_YOUNG_OBJECTS_MAX = 10_000


def main(task: dict[str, Any], directory: Path) -> None:
    """Does its task, and talks to Weir on what was standard input."""
    channel = os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    requests, replies = open(channel, "rb", closefd=False), open(channel, "wb", closefd=False)  # noqa: SIM115
    faulthandler.enable()
    if "modules" in task:
        _serve_stages(task, directory, requests, replies)
        return
    if "code" not in task:
        _send(replies, _bundle.describe(task["files"], [task["name"]], directory, task["known"]))
        return
    limit = _limit_memory(task["memory_bytes"])
    try:
        evaluator = _load(task, directory)
    except _bundle.Refused as error:
        _send(replies, {"error": str(error)})
        return
    try:
        if evaluator.function.open:
            evaluator.function.open(FunctionContext(task["subtask_index"], task["job_parameters"], task["uid"]))
    except Exception as error:
        _send(replies, {"error": f"`open` raised {_bundle.explain(error)}", "is_transient": True})
        return
    _send(replies, {})
    try:
        _serve(evaluator, requests, replies)
    except _bundle.Refused as error:
        _send(replies, {"error": str(error)})
    except MemoryError:
        os.write(2, b"MemoryError: python.memory allows %d MiB\n" % (limit >> 20))


def _limit_memory(wanted: int) -> int:
    _, most = resource.getrlimit(resource.RLIMIT_DATA)
    limit = wanted if most == resource.RLIM_INFINITY else min(most, wanted)
    resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
    return limit


def _checked(code: str, sha256: str) -> bytes:
    packed = base64.b64decode(code)
    if hashlib.sha256(packed).hexdigest() != sha256:
        raise _bundle.Refused("its code does not have the hash that the job states: submit the job again")
    return packed


def _serve_stages(task: dict[str, Any], directory: Path, requests: BinaryIO, replies: BinaryIO) -> None:
    if task["memory_bytes"]:
        _limit_memory(task["memory_bytes"])
    for name, source in task["modules"].items():
        file = Path(sys.path[0], name)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(source, encoding="utf-8")
    importlib.invalidate_caches()
    # Several children may print to one terminal, so each line is one write.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True, write_through=False)
    try:
        before = os.getcwd() if task["is_local"] else directory
        _bundle.install(_checked(*task["files"]) if task["files"] else _bundle.pack([]), directory)
        os.chdir(before)
        from weir._stages import Stages
    except _bundle.Refused as error:
        _send(replies, {"error": str(error)})
        return
    except ImportError as error:
        _send(replies, {"error": f"{sys.executable} needs pyarrow ({error}): install it, or set python.executable"})
        return
    _send(replies, {})

    def ask(question: dict[str, Any]) -> bytes:
        _send(replies, question)
        return _receive(requests)

    # A step holds some objects for each of its keys, which the collector of cycles would otherwise visit many times.
    gc.set_threshold(_YOUNG_OBJECTS_MAX)
    stages = Stages(ask)
    while True:
        header = json.loads(_receive(requests))
        parts = [_receive(requests) for _ in range(header["parts"])]
        answer = stages.answer(header, parts)
        sys.stdout.flush()
        _send(replies, *answer)


def _load(task: dict[str, Any], directory: Path) -> Evaluator:
    packed = _checked(task["code"], task["sha256"])
    try:
        from weir._accumulate import Accumulator
        from weir._evaluate import Evaluator

        before = os.getcwd() if task["is_local"] else directory
        _bundle.install(packed, directory)
        os.chdir(before)
        function = _bundle.load(task["name"])
        if _bundle.signature(function) != task["signature"]:
            raise _bundle.Refused("it has other types here than where the job was submitted: put it into python.files")
        evaluator = Accumulator if "aggregate" in task["signature"] else Evaluator
        return evaluator(function, task["time_zone"], task["argument_types"])
    except ModuleNotFoundError as error:
        advice = f"run `{sys.executable} -m pip install {error.name}`, or set python.executable"
        raise _bundle.Refused(f"{error.name} is not installed: {advice}") from None
    except (ImportError, MemoryError) as error:
        raise _bundle.Refused(f"its libraries do not load; is python.memory too low? {error!r}") from None


def _serve(evaluator: Evaluator, requests: BinaryIO, replies: BinaryIO) -> None:
    import pyarrow as pa

    while True:
        request = _receive(requests)
        began_ns = time.process_time_ns()
        batch = pa.ipc.open_stream(request).read_next_batch()
        results = evaluator.evaluate(batch)
        rows = pa.RecordBatch.from_arrays(results.columns, [str(index) for index in range(len(results.columns))])
        encoded = pa.BufferOutputStream()
        with pa.ipc.new_stream(encoded, rows.schema) as writer:
            writer.write_batch(rows)
        counts = array.array("I", results.counts or ()).tobytes()
        header = {"failed": sorted(results.failures.items()), "cpu_ns": time.process_time_ns() - began_ns}
        _send(replies, header, encoded.getvalue(), counts)


def _receive(requests: BinaryIO) -> bytes:
    with contextlib.suppress(ConnectionError, struct.error):
        (length,) = _LENGTH.unpack(requests.read(_LENGTH.size))
        part = requests.read(length)
        if len(part) == length:
            return part
    _end_at_hangup()


def _end_at_hangup() -> NoReturn:
    """Weir hangs up at any moment, as when a job is cancelled. That is no error, and nobody waits for the rest."""
    os._exit(1)


def _send(replies: BinaryIO, header: dict[str, Any], rows: Any = b"", counts: bytes = b"") -> None:
    # A message may quote half of a surrogate pair, which is not Unicode.
    encoded = json.dumps(header, ensure_ascii=False).encode(errors="replace")
    try:
        for part in (encoded, rows, counts):
            replies.write(_LENGTH.pack(len(part)))
            replies.write(part)
        replies.flush()
    except ConnectionError:
        _end_at_hangup()
