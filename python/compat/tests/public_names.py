"""Checks that each public name of apache-flink imports from the same module here. The argument is its environment."""

import ast
import importlib
import sys
from pathlib import Path

# These build, start or test Flink itself, or run inside its workers.
NO_API = {"bin", "examples", "fn_execution", "gen_protos", "pyflink_callback_server", "pyflink_gateway_server", "shell"}
NO_API |= {"testing", "tests"}


def public_names(source):
    """What a module defines, and the classes of the API that it imports, which programs take from it too."""
    for node in ast.parse(source).body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef):
            yield node.name
        elif isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
            yield from ast.literal_eval(node.value)
        elif isinstance(node, ast.Assign) and "TypeVar" not in ast.unparse(node.value):
            yield from (target.id for target in node.targets if isinstance(target, ast.Name))
        elif (
            isinstance(node, ast.ImportFrom)
            and str(node.module).startswith("pyflink")
            and NO_API.isdisjoint(node.module.split("."))
        ):
            yield from (alias.name for alias in node.names if alias.name[0].isupper() and not alias.asname)


def modules_of(environment):
    """The name and the source of each module of the API."""
    (package,) = environment.glob("lib/*/site-packages/pyflink")
    for path in sorted(package.rglob("*.py")):
        parts = [part for part in path.relative_to(package.parent).with_suffix("").parts if part != "__init__"]
        if NO_API.isdisjoint(parts):
            yield ".".join(parts), path.read_text()


def main():
    count = 0
    missing = []
    for module_name, source in modules_of(Path(sys.argv[1])):
        names = sorted({name for name in public_names(source) if not name.startswith("_")})
        count += len(names)
        try:
            module = importlib.import_module(module_name)
        except ImportError:
            module = None
        lacked = [name for name in names if not hasattr(module, name)]
        if lacked:
            missing.append(f"{module_name}: {' '.join(lacked)}")
    if missing or count < 1000:
        sys.exit("\n".join([f"Of {count} names, these do not import:", *missing]))
    print(f"All {count} names import.")


if __name__ == "__main__":
    main()
