"""Checks that calls which apache-flink takes mean the same here. The argument is its environment.

Each public function, method and property must be there, and have the same parameters in the same order, with the
same constants as defaults. What Weir lacks takes any call, and fails by name.
"""

import ast
import importlib
import inspect
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from public_names import modules_of

from pyflink._unbuilt import _UnbuiltClass

Parameter = inspect.Parameter
POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
# Stands for a default that is no constant.
COMPUTED = object()
# Programs get these from a builder, a decorator or the runtime.
NOT_CONSTRUCTED = {"StateTtlConfig", "FunctionContext", "UserDefinedFunctionWrapper"}


def decorators(node: ast.FunctionDef) -> set[str]:
    return {ast.unparse(decorator) for decorator in node.decorator_list}


def constant(node: ast.expr | None) -> Any:
    if node is None:
        return Parameter.empty
    return node.value if isinstance(node, ast.Constant) else COMPUTED


def parameter_differences(theirs: ast.arguments, ours: list[Parameter], skipped: int) -> Iterator[str]:
    """`skipped` is 1 if the first parameter of both is the object."""
    defaults = [None] * (len(theirs.args) - len(theirs.defaults)) + theirs.defaults
    positional = [parameter for parameter in ours if parameter.kind in POSITIONAL]
    kinds = {parameter.kind for parameter in ours}
    takes_more = {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD} <= kinds
    for position, (argument, default) in list(enumerate(zip(theirs.args, defaults, strict=True)))[skipped:]:
        if position >= len(positional):
            if not takes_more:
                yield f"lacks {argument.arg}"
            continue
        found, expected = positional[position], constant(default)
        if found.name != argument.arg:
            yield f"has {found.name} for {argument.arg}"
        elif expected is not Parameter.empty and found.default is Parameter.empty:
            yield f"needs {argument.arg}"
        # None leaves the default to the body.
        elif expected not in (Parameter.empty, COMPUTED, None) and found.default not in (expected, None):
            yield f"has {found.default!r} as the default of {argument.arg}"
    yield from (f"needs {extra.name}" for extra in positional[len(theirs.args) :] if extra.default is Parameter.empty)
    if theirs.vararg and Parameter.VAR_POSITIONAL not in kinds:
        yield f"lacks *{theirs.vararg.arg}"
    if Parameter.VAR_KEYWORD not in kinds:
        names = {parameter.name for parameter in ours}
        yield from (f"lacks {argument.arg}" for argument in theirs.kwonlyargs if argument.arg not in names)
        if theirs.kwarg:
            yield f"lacks **{theirs.kwarg.arg}"


def differences(node: ast.FunctionDef, owner: Any) -> Iterator[str]:
    """Of a function of a module, or of a member of a class."""
    is_class = isinstance(owner, type)
    member = inspect.getattr_static(owner, node.name, None) if is_class else getattr(owner, node.name, None)
    if member is None:
        # A program defines an abstract method itself.
        if not any(name.endswith("abstractmethod") for name in decorators(node)):
            yield "is missing"
    elif ("property" in decorators(node)) != isinstance(member, property):
        yield "is a property in only one of them"
    elif not isinstance(member, property | _UnbuiltClass):
        ours = list(inspect.signature(getattr(member, "__func__", member)).parameters.values())
        theirs_has_object = is_class and "staticmethod" not in decorators(node)
        ours_has_object = is_class and not isinstance(member, staticmethod)
        if ours and ours[0].kind is Parameter.VAR_POSITIONAL:
            ours_has_object = False
        elif ours_has_object and not theirs_has_object and not isinstance(member, classmethod):
            yield "is not static"
        ours = [Parameter("self", Parameter.POSITIONAL_ONLY)] * theirs_has_object + ours[ours_has_object:]
        yield from parameter_differences(node.args, ours, theirs_has_object)


def is_api(node: ast.FunctionDef) -> bool:
    """Programs cannot call what takes an object of the JVM, or what only type checkers see."""
    takes_java = any(argument.arg.startswith(("j_", "_j_", "java_")) for argument in node.args.args)
    is_variant = any(name == "overload" or name.endswith(".setter") for name in decorators(node))
    is_public = not node.name.startswith("_") or node.name == "__init__"
    return is_public and not takes_java and not is_variant and not re.search("java|_j_", node.name)


def compared(body: list[ast.stmt], owner: Any, path: str) -> Iterator[tuple[str, list[str]]]:
    for node in body:
        if isinstance(node, ast.FunctionDef) and is_api(node):
            if node.name != "__init__" or owner.__name__ not in NOT_CONSTRUCTED:
                yield f"{path}.{node.name}", list(differences(node, owner))
        elif isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            ours = getattr(owner, node.name, None)
            if ours is None:
                yield f"{path}.{node.name}", ["is missing"]
            elif not isinstance(ours, _UnbuiltClass):
                yield from compared(node.body, ours, f"{path}.{node.name}")


def main() -> None:
    results = []
    for name, source in modules_of(Path(sys.argv[1])):
        results += compared(ast.parse(source).body, importlib.import_module(name), name)
    wrong = [f"{name} {', '.join(found)}" for name, found in results if found]
    if wrong or len(results) < 1000:
        sys.exit("\n".join([f"Of {len(results)} signatures, {len(wrong)} differ:", *wrong]))
    print(f"All {len(results)} signatures agree.")


if __name__ == "__main__":
    main()
