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


def main():
    (package,) = Path(sys.argv[1]).glob("lib/*/site-packages/pyflink")
    count = 0
    missing = []
    for path in sorted(package.rglob("*.py")):
        parts = [part for part in path.relative_to(package.parent).with_suffix("").parts if part != "__init__"]
        if not NO_API.isdisjoint(parts):
            continue
        names = sorted({name for name in public_names(path.read_text()) if not name.startswith("_")})
        count += len(names)
        try:
            module = importlib.import_module(".".join(parts))
        except ImportError:
            module = None
        lacked = [name for name in names if not hasattr(module, name)]
        if lacked:
            missing.append(f"{'.'.join(parts)}: {' '.join(lacked)}")
    if missing or count < 1000:
        sys.exit("\n".join([f"Of {count} names, these do not import:", *missing]))
    print(f"All {count} names import.")


if __name__ == "__main__":
    main()
