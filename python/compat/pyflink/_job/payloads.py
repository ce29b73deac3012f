"""How the pickle of a stage reaches its workers: compressed within the job, or as a file that the job names."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import tempfile
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pyflink.util.exceptions import JavaException

_FACTORY = f"{__name__}.create"
# Of a stage that a worker of 0.3 cannot run. A cluster refuses this name until its feature level is 0.4.
_FACTORY_SINCE_0_4 = f"{__name__}.create_since_0_4"
# Sealed, this is two thirds of what a job may have.
_INLINE_BYTES_MAX = 1 << 20
# The job is a part of each checkpoint, so what is larger goes into the directory if there is one.
_SMALL_BYTES_MAX = 64 << 10
_INLINE = b"deflated "
_IN_FILE = b"file "
# A line of JSON with environment variables follows, and then the rest. They never go into a file, which is not sealed.
_VARIABLES = b"variables "


class Payloads:
    """Those of one job."""

    def __init__(self, directory: Path | None, variables: Mapping[str, str]) -> None:
        self._directory = directory
        self._variables = _VARIABLES + json.dumps(variables).encode() + b"\n" if variables else b""
        self.pickles: list[bytes] = []
        # The bytes that each stage has in the job, and what it runs.
        self._sizes: list[tuple[int, str]] = []

    def factory(self, counts_turns: bool) -> str:
        return _FACTORY_SINCE_0_4 if counts_turns or self._variables else _FACTORY

    def add(self, pickled: bytes, outline: str) -> str:
        """The setting `payload` of a stage."""
        if self._directory is not None and len(pickled) > _SMALL_BYTES_MAX:
            payload = _IN_FILE + json.dumps(str(_written(pickled, self._directory))).encode()
        else:
            payload = _INLINE + zlib.compress(pickled)
        payload = self._variables + payload
        self.pickles.append(pickled)
        self._sizes.append((len(payload), outline))
        return base64.b64encode(payload).decode()

    def check_size(self) -> None:
        total = sum(size for size, _ in self._sizes)
        if total > _INLINE_BYTES_MAX and self._directory is None:
            size, outline = max(self._sizes)
            raise JavaException(
                f"The functions and collections of this program have {total >> 10} KiB when compressed, and a job "
                f"holds {_INLINE_BYTES_MAX >> 10} KiB. The stage with {outline} has {size >> 10} KiB, with the values "
                "that it refers to. Load large values from a file in `open`, or submit the program with "
                "-D python.pickle-directory=DIR, where all workers can read DIR under that path."
            )


def _written(pickled: bytes, directory: Path) -> Path:
    """A file is named by its hash, so earlier revisions of the job keep theirs."""
    path = directory.absolute() / f"{hashlib.sha256(pickled).hexdigest()}.pickle"
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
        partial = Path(scratch, path.name)
        with partial.open("wb") as file:
            file.write(pickled)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(path)
    return path


def unpacked(payload: bytes) -> bytes:
    if payload.startswith(_INLINE):
        return zlib.decompress(payload.removeprefix(_INLINE))
    path = Path(json.loads(payload.removeprefix(_IN_FILE)))
    cure = "Submit the program again, with a python.pickle-directory that all workers can read under the same path."
    try:
        pickled = path.read_bytes()
    except OSError as error:
        raise OSError(f"The functions of this stage cannot be read: {error}. {cure}") from None
    if hashlib.sha256(pickled).hexdigest() != path.stem:
        raise OSError(f"The functions of this stage in {path} have changed. {cure}")
    return pickled


def create(payload: bytes, context: Any) -> Any:
    """Runs in the child of a worker."""
    from pyflink._runtime import stage

    if payload.startswith(_VARIABLES):
        variables, _, payload = payload.removeprefix(_VARIABLES).partition(b"\n")
        # Modules read them as the pickle imports them.
        os.environ.update(json.loads(variables))
    return stage.create(unpacked(payload), context)


create_since_0_4 = create
