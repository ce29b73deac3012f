"""The environment variables of functions on a cluster, whose processes get few of their worker's."""

from __future__ import annotations

import ast
import base64
import contextlib
import hashlib
import io
import os
import sys
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pyflink._job import config
from pyflink.util.exceptions import JavaException

# Begins the modules that hold the pickled functions of tables. By it the planner also knows the functions that take
# instants in the zone of the session.
TABLE_MODULE_PREFIX = "pyflink_udf_"
# `weir` hands the values of `-D` over in these.
_NAMES_VARIABLE = "WEIR_PYFLINK_ENVIRONMENT"
_HAS_SECRETS_VARIABLE = "WEIR_PYFLINK_HAS_SECRETS"
# As in `crates/python/src/child.rs`.
_INHERITED = frozenset({"HOME", "LANG", "LC_ALL", "LC_CTYPE", "LD_LIBRARY_PATH", "PATH", "PYENV_ROOT"}).union(
    {"PYENV_VERSION", "PYTHONHOME", "PYTHONPATH", "SSL_CERT_DIR", "SSL_CERT_FILE", "TMPDIR", "TZ"}
)


def listed(configurations: Iterable[Mapping[str, Any]]) -> set[str]:
    texts = [os.environ.get(_NAMES_VARIABLE, ""), *(str(each.get(config.ENVIRONMENT, "")) for each in configurations)]
    return set(" ".join(texts).replace(",", " ").split())


def carried(names: set[str], has_secrets: bool) -> dict[str, str]:
    """The values that the job carries. `has_secrets` is what the program says, and `-D` overrides it."""
    if missing := ", ".join(sorted(names - os.environ.keys())):
        config.warn(f"{config.ENVIRONMENT} names {missing}, which is not set here. Functions do not get it.")
    values = {name: os.environ[name] for name in sorted(names) if name in os.environ}
    given = os.environ.get(_HAS_SECRETS_VARIABLE)
    if values and not (given == "true" if given else has_secrets):
        raise JavaException(
            f"The variables of {config.ENVIRONMENT} may hold secrets, and {config.HAS_SECRETS}=false would store them "
            "in the clear. Remove that key, or pass the values to the functions as arguments."
        )
    return values


def give_to_table_function(function: dict[str, Any], values: Mapping[str, str]) -> None:
    """Has its module set the variables before it loads its pickle. They are sealed with the rest of its `code`."""
    module = function["name"].rpartition(".")[0]
    if not module.startswith(TABLE_MODULE_PREFIX):
        raise JavaException(
            f"'{function['name']}' is declared by CREATE FUNCTION, and such a function does not get the variables of "
            f"{config.ENVIRONMENT}. Import it, and pass what `udf`, `udtf` or `udaf` makes of it to "
            "create_temporary_function."
        )
    start = f"import os\nos.environ.update({values!r})\n".encode()
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        # All modules get them, so that the functions of a job go on having the same code.
        for name, content in _files_in(function["code"]).items():
            has_pickle = name.startswith(TABLE_MODULE_PREFIX) and name.endswith(".py")
            archive.writestr(zipfile.ZipInfo(name), start + content if has_pickle else content, zipfile.ZIP_DEFLATED)
    function["code"] = base64.b64encode(packed.getvalue()).decode()
    function["sha256"] = hashlib.sha256(packed.getvalue()).hexdigest()


def _files_in(code: str) -> dict[str, bytes]:
    with zipfile.ZipFile(io.BytesIO(base64.b64decode(code))) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def warn_of_unlisted(names: set[str], files: Iterable[str], pickles: Sequence[bytes], codes: Iterable[str]) -> None:
    """Names the variables that functions would read in vain.

    `files` and `pickles` are what the stages carry, and `codes` what the functions of tables do.
    """
    paths = [path for file in map(Path, files) for path in (file.rglob("*.py") if file.is_dir() else [file])]
    sources = [_source(path) for path in paths if path.suffix == ".py"]
    for name, content in (file for code in codes for file in _files_in(code).items()):
        if name.startswith(TABLE_MODULE_PREFIX):
            pickles = [*pickles, content]
        elif name.endswith(".py"):
            sources.append(content)
    read = {name for source in sources for name in _names_read_by(source)}
    if program := getattr(sys.modules["__main__"], "__file__", None):
        # Only the program's functions run on the workers, and the name is a constant of their code.
        candidates = _names_read_by(_source(Path(program)))
        read |= {name for name in candidates if any(name.encode() in each for each in pickles)}
    unlisted = ",".join(sorted(read - names - _INHERITED))
    if unlisted:
        config.warn(
            f"The code of this job reads the environment variables {unlisted}, which functions do not get on a "
            f"cluster. To send their values with the job, pass -D {config.ENVIRONMENT}={unlisted}."
        )


def _source(path: Path) -> bytes:
    with contextlib.suppress(OSError):
        return path.read_bytes()
    return b""


def _names_read_by(source: bytes) -> Iterator[str]:
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):
        return
    for node in ast.walk(tree):
        match node:
            case ast.Call(reader, [ast.Constant(str(name)), *_]) | ast.Subscript(reader, ast.Constant(str(name))):
                if ast.unparse(reader).removeprefix("os.") in ("getenv", "environ", "environ.get"):
                    yield name
            case ast.Compare(ast.Constant(str(name)), [ast.In() | ast.NotIn()], [reader]):
                if ast.unparse(reader).removeprefix("os.") == "environ":
                    yield name
