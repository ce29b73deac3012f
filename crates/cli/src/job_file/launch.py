"""Becomes the program of its first argument, if that would import Weir's `pyflink`. Flink's would start a Flink job."""

import importlib.util
import os
import shlex
import sys

program, arguments = sys.argv[1:]
if sys.path[0] == "":
    # The program finds modules beside itself, and not in the current directory.
    sys.path[0] = os.path.dirname(os.path.realpath(program))

found = importlib.util.find_spec("pyflink")
directories = list(found.submodule_search_locations or []) if found else []


def has_file(name: str) -> bool:
    return any(os.path.exists(os.path.join(directory, name)) for directory in directories)


CURE = "or name another interpreter with -D python.client.executable=PATH (docs/jobs/pyflink.md)"
if has_file("pyflink_gateway_server.py"):
    sys.exit(
        f"The pyflink of {sys.executable} is that of apache-flink, which would run the job on Flink. "
        f"Install the wheel weir-pyflink in an environment without apache-flink, {CURE}."
    )
if not has_file("_job"):
    sys.exit(f"{sys.executable} lacks Weir's pyflink. Install the wheel weir-pyflink, {CURE}.")
try:
    words = shlex.split(arguments)
except ValueError as error:
    sys.exit(f"python.arguments cannot be split into words: {error}")
if given := os.environ.get("WEIR_PYFLINK_FILES"):
    # The program may import from these before it imports pyflink, and may change its directory.
    files = [os.path.abspath(path.strip().removeprefix("file://")) for path in given.split(",") if path.strip()]
    os.environ["WEIR_PYFLINK_FILES"] = ",".join(files)
    roots = [
        os.path.dirname(path) if path.endswith(".py") or os.path.exists(os.path.join(path, "__init__.py")) else path
        for path in files
    ]
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), *roots]))
# Pickled functions name their file, and the job must not depend on the directory from which it is submitted.
os.execv(sys.executable, [sys.executable, "--", os.path.abspath(program), *words])
