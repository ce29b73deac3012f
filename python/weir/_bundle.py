"""Packs the code that a job carries, and loads functions from it. As a program, it serves `weir.client`."""

from __future__ import annotations

import base64
import hashlib
import importlib
import io
import json
import os
import sys
import traceback
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from weir import _pyflink
from weir.aggregates import Aggregate, AggregateFunction
from weir.functions import Function

PACKED_BYTES_MAX = 1 << 20
UNPACKED_BYTES_MAX = 16 << 20
FILES_MAX = 2000
TRACEBACK_CHARACTERS_MAX = 4000
_TOO_LARGE = (
    f"python.files may have {FILES_MAX} files and {UNPACKED_BYTES_MAX >> 20} MiB, and {PACKED_BYTES_MAX >> 20} MiB "
    "when compressed: name only your own code, and install libraries and large files on the workers"
)


class Refused(Exception):
    """The code cannot be used. The message says it all."""


def pack(paths: Sequence[str]) -> bytes:
    """A zip archive of modules, and of the contents of directories and archives. Times and order do not change it."""
    files: dict[str, bytes] = {}
    size = 0
    # An empty path would be the working directory.
    for path in filter(None, paths):
        try:
            for name, content in _contents(Path(path)):
                if files.setdefault(name, content) != content:
                    raise Refused(f"python.files has two different files '{name}'; the second is from '{path}'")
                size += len(content)
                if size > UNPACKED_BYTES_MAX or len(files) > FILES_MAX:
                    raise Refused(_TOO_LARGE)
        except (OSError, zipfile.BadZipFile) as error:
            raise Refused(f"cannot read '{path}' of python.files: {error}") from None
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name in sorted(files):
            archive.writestr(zipfile.ZipInfo(name), files[name], zipfile.ZIP_DEFLATED)
    if packed.tell() > PACKED_BYTES_MAX:
        raise Refused(_TOO_LARGE)
    return packed.getvalue()


def _contents(path: Path) -> Iterator[tuple[str, bytes]]:
    def read(file: Path) -> bytes:
        with file.open("rb") as stream:
            return stream.read(UNPACKED_BYTES_MAX + 1)

    def fail(error: OSError) -> None:
        raise error

    if path.is_dir():
        # A package keeps its name.
        prefix = Path(path.resolve().name if (path / "__init__.py").exists() else "")
        for parent, directories, names in os.walk(path, onerror=fail, followlinks=True):
            directories[:] = [name for name in directories if not name.startswith(".") and name != "__pycache__"]
            for file in (Path(parent, name) for name in names if not name.startswith(".")):
                if file.is_file():
                    yield (prefix / file.relative_to(path)).as_posix(), read(file)
    elif path.suffix in (".zip", ".whl"):
        with zipfile.ZipFile(path) as archive:
            for entry in archive.infolist():
                if not entry.is_dir():
                    yield entry.filename, archive.open(entry).read(UNPACKED_BYTES_MAX + 1)
    else:
        yield path.name, read(path)


def install(packed: bytes, directory: Path) -> None:
    """Unpacks code into a new directory, which becomes the working directory and the first place to import from."""
    directory.mkdir()
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        archive.extractall(directory)
    os.chdir(directory)
    sys.path.insert(0, os.getcwd())


def _import(name: str, attribute: str) -> ModuleType:
    """Imports a module, and once more with the stand-in if its function was written for PyFlink."""
    try:
        module = importlib.import_module(name)
        if not type(getattr(module, attribute, None)).__module__.startswith("pyflink."):
            return module
    except ModuleNotFoundError as error:
        if error.name != "pyflink":
            raise
    for other, loaded in list(sys.modules.items()):
        is_carried = str(getattr(loaded, "__dict__", {}).get("__file__")).startswith(sys.path[0] + os.sep)
        if is_carried or other.partition(".")[0] in ("pyflink", name.partition(".")[0]):
            del sys.modules[other]
    _pyflink.install()
    return importlib.import_module(name)


def load(name: str) -> Function[..., Any]:
    """Imports `module.function`."""
    module_name, _, attribute = name.rpartition(".")
    if not module_name or not all(part.isidentifier() for part in name.replace("-", "_").split(".")):
        raise Refused("expected a name like 'module.function'")
    try:
        module = _import(module_name, attribute)
    except BaseException as error:
        if isinstance(error, ModuleNotFoundError) and f"{module_name}.".startswith(f"{error.name}."):
            raise Refused(f"there is no module '{module_name}': name its file or directory in python.files") from None
        reason = f"importing '{module_name}' with {sys.executable} raised {explain(error)}"
        if isinstance(error, ModuleNotFoundError):
            reason += "\nName a module of your own in python.files, or install a library for this interpreter"
        raise Refused(reason) from None
    function = getattr(module, attribute, None)
    if function is None:
        others = ", ".join(key for key, value in vars(module).items() if isinstance(value, Function))
        where = explain_path(getattr(module, "__file__", None) or module_name)
        if module_name in sys.stdlib_module_names and not others:
            raise Refused(f"'{module_name}' is also a module of Python's standard library: rename yours")
        raise Refused(f"'{where}' has no '{attribute}'; its functions are: {others or 'none'}")
    if isinstance(function, AggregateFunction):
        raise Refused(f"pass it to `udaf`: write `{attribute} = udaf({type(function).__name__}())`")
    if not isinstance(function, Function):
        raise Refused("it needs the decorator `udf` or `udtf` of the package `weir`")
    return function


def signature(function: Function[..., Any]) -> dict[str, Any]:
    """The signature as the job graph has it."""
    try:
        read = function.signature
    except (TypeError, NameError) as error:
        raise Refused(str(error)) from None
    result = read.result
    is_flat = function.is_table and result.kind == "ROW"
    results = zip(result.names, result.parts, strict=True) if is_flat else [("f0", result)]
    return {
        "parameters": [str(of) for of in read.parameters],
        "required": read.required_count,
        "variadic": read.is_variadic,
        "results": [{"name": name, "type": str(of)} for name, of in results],
        "table": function.is_table,
        "deterministic": bool(function.deterministic),
        **({"aggregate": function.abilities} if isinstance(function, Aggregate) else {}),
    }


def installed_hash(name: str) -> str | None:
    """The hash of the sources of a loaded function's package, unless that is among the files which the job carries."""
    module = sys.modules[name.rpartition(".")[0]]
    file = Path(getattr(module, "__file__", None) or "")
    if not file.is_file() or file.is_relative_to(sys.path[0]):
        return None
    roots = getattr(sys.modules[name.partition(".")[0]], "__path__", ())
    files = {file, *(source for root in roots for source in Path(root).rglob("*.py") if source.is_file())}
    return hashlib.sha256(b"".join(sorted(hashlib.sha256(of.read_bytes()).digest() for of in files))).hexdigest()


def describe(paths: Sequence[str], names: Sequence[str], directory: Path, known: str | None = None) -> dict[str, Any]:
    """The bundle: the code, and the signature of each function or why it has none. Imports what workers will get.

    Code with the `known` hash is not imported, and only its hash is returned.
    """
    try:
        packed = pack(paths)
    except Refused as error:
        return {"error": str(error)}
    sha256 = hashlib.sha256(packed).hexdigest()
    if sha256 == known:
        return {"sha256": sha256}
    install(packed, directory)
    functions: dict[str, Any] = {}
    for name in names:
        # `pyflink.table` states the signatures of pickled functions, whose imports may need the program's environment.
        stated = directory / f"{name}.signature"
        if stated.is_file():
            functions[name] = {"signature": json.loads(stated.read_bytes())}
            continue
        try:
            functions[name] = {"signature": signature(load(name)), "installed_sha256": installed_hash(name)}
        except Refused as error:
            functions[name] = {"error": str(error)}
    return {"code": base64.b64encode(packed).decode(), "sha256": sha256, "functions": functions}


def explain_path(text: str) -> str:
    """A text without the temporary directory of the code."""
    return text.replace(sys.path[0] + os.sep, "") if sys.path[0] else text


def explain(error: BaseException) -> str:
    """An exception in one line, then its traceback from the user's first frame on."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__package__") in ("weir", "importlib"):
        frames = frames.tb_next
    try:
        lines = traceback.format_exception_only(error)
        report = traceback.format_exception(type(error), error, frames)
    except Exception:
        # Python 3.15 searches the package of a missing module for a hint, and fails if that package has no files.
        lines = [f"{type(error).__name__}: {error}\n"]
        report = ["Traceback (most recent call last):\n", *traceback.format_tb(frames), *lines]
    summary = next((line for line in lines if not line.startswith(" ")), lines[0]).strip().partition("\n")[0]
    whole = explain_path("".join(report).rstrip())
    if len(whole) > TRACEBACK_CHARACTERS_MAX:
        half = TRACEBACK_CHARACTERS_MAX // 2
        whole = f"{whole[:half]}\n...\n{whole[-half:]}"
    return summary[:200] if whole == summary[:200] else f"{summary[:200]}\n{whole}"


def main() -> None:
    """Reads `[files, names]` from standard input, and writes `bundle.json` into the directory that is named."""
    directory = Path(sys.argv[1])
    paths, names = json.load(sys.stdin)
    (directory / "bundle.json").write_text(json.dumps(describe(paths, names, directory / "code")))
