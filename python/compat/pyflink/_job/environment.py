"""The environment variables of functions on a cluster, whose processes get few of their worker's."""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pyflink._job import config
from pyflink.util.exceptions import JavaException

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


def warn_of_unlisted(names: set[str], files: Iterable[str], pickles: Sequence[bytes]) -> None:
    """Names the variables that functions would read in vain. `files` are the modules that the job carries."""
    sources = [source for file in map(Path, files) for source in (file.rglob("*.py") if file.is_dir() else [file])]
    read = {name for source in sources if source.suffix == ".py" for name in _names_read_by(source)}
    if program := getattr(sys.modules["__main__"], "__file__", None):
        # Only the program's functions run on the workers, and the name is a constant of their code.
        read |= {name for name in _names_read_by(Path(program)) if any(name.encode() in each for each in pickles)}
    unlisted = ",".join(sorted(read - names - _INHERITED))
    if unlisted:
        config.warn(
            f"The code of this job reads the environment variables {unlisted}, which functions do not get on a "
            f"cluster. To send their values with the job, pass -D {config.ENVIRONMENT}={unlisted}."
        )


def _names_read_by(source: Path) -> Iterator[str]:
    try:
        tree = ast.parse(source.read_bytes())
    except (OSError, SyntaxError, ValueError):
        return
    for node in ast.walk(tree):
        match node:
            case ast.Call(reader, [ast.Constant(str(name)), *_]) | ast.Subscript(reader, ast.Constant(str(name))):
                if ast.unparse(reader).removeprefix("os.") in ("getenv", "environ", "environ.get"):
                    yield name
            case ast.Compare(ast.Constant(str(name)), [ast.In() | ast.NotIn()], [reader]):
                if ast.unparse(reader).removeprefix("os.") == "environ":
                    yield name
