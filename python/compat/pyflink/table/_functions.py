"""Writes the functions of a program as modules, which a job carries like the files of a SQL script."""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
from collections.abc import Mapping
from typing import Any

from weir import _bundle

from pyflink._job.environment import TABLE_MODULE_PREFIX
from pyflink._job.job_file import python_functions
from pyflink._job.running import JOB_FILE_VARIABLE
from pyflink._runtime import pickling
from pyflink.table.udf import UserDefinedFunctionWrapper

# It must not depend on where the program runs, since `weir apply` compares its hash.
_MODULE = """\
import io
import pickle
import sys

if sys.version_info[:2] != {version}:
    raise RuntimeError("its program ran on Python %d.%d: set python.executable to that version" % {version})
unpickler = pickle.Unpickler(io.BytesIO({pickled!r}))
decorator, code, arguments = unpickler.load()
# Pickled accumulators name their classes.
vars(sys.modules["__main__"]).update((of.__qualname__, of) for of in unpickler.load() if of.__module__ == "__main__")
function = decorator(code, **arguments)
"""
# Only of a job under `python job.py`, so the module of a submitted job keeps its hash.
_LOCAL_START = "from pyflink._runtime import module_values\nmodule_values.install()\n"


def identifier(name: str) -> str:
    """Where a function is found by `CREATE FUNCTION`. Its errors show this."""
    plain = re.sub("[^A-Za-z0-9_]", "", name)
    return f"{TABLE_MODULE_PREFIX}{plain}_{hashlib.sha256(name.encode()).hexdigest()[:6]}.function"


def files(name: str, function: UserDefinedFunctionWrapper) -> dict[str, str]:
    """The texts by their names. With the signature, the planner need not import what the function refers to."""
    if not isinstance(function, UserDefinedFunctionWrapper):
        raise TypeError(f"expected what udf, udtf or udaf returns, and not {function!r}")
    try:
        signature = _bundle.signature(function._declared)
    except _bundle.Refused as error:
        raise TypeError(f"The function {name} cannot be called: {error}") from None
    source = _MODULE.format(version=sys.version_info[:2], pickled=pickling.dump_function(function._declaration))
    if not os.environ.get(JOB_FILE_VARIABLE):
        source = _LOCAL_START + source
    module = identifier(name).partition(".")[0]
    return {f"{module}.py": source, f"{identifier(name)}.signature": json.dumps(signature)}


def mark(operator: Mapping[str, Any]) -> None:
    """Has the functions of a planned operator treated as those of streams."""
    for function in python_functions(operator):
        # Each carries all files, so also the pickles of the others.
        function["has_secrets"] = True
        if str(function.get("name")).startswith(TABLE_MODULE_PREFIX):
            function["is_local"] = True
