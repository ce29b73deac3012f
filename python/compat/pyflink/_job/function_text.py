"""Describes what a key selector does, in the same words under every release of Python.

Bytecode changes with each release, so a function is described by its syntax tree. The names of its own variables, its
annotations and its docstring are left out, and each other name stands for its value.
"""

from __future__ import annotations

import ast
import functools
import linecache
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import CodeType, FunctionType
from typing import Any

_Function = ast.Lambda | ast.FunctionDef
# The defaults count by their values.
_WITHOUT_EFFECT = ("annotation", "returns", "type_comment", "type_params", "kind", "ctx", "defaults", "kw_defaults")


def of_function(function: FunctionType, describe: Callable[[Any], str]) -> str:
    """`describe` takes the values that it reads."""
    if str(function.__module__).partition(".")[0] in sys.stdlib_module_names:
        return function.__name__
    code = function.__code__
    values = dict(function.__globals__)
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):
            values[name] = cell.cell_contents
    trees = [_of_tree(node, values, describe) for node in _definitions(code)]
    if not trees:
        read = [values.get(name) for name in code.co_names + code.co_freevars]
        trees = [_of_bytecode(code, describe), describe(read)]
    return f"{trees}{describe(function.__defaults__)}{describe(function.__kwdefaults__)}"


def _of_bytecode(code: CodeType, describe: Callable[[Any], str]) -> str:
    """For code without a source, as from `eval`."""
    constants = [_of_bytecode(of, describe) if isinstance(of, CodeType) else describe(of) for of in code.co_consts]
    return f"{code.co_code!r}{code.co_names}{constants}"


@functools.cache
def _functions_in(source: str) -> list[_Function]:
    try:
        return [node for node in ast.walk(ast.parse(source)) if isinstance(node, _Function)]
    except SyntaxError:
        return []


def _definitions(code: CodeType) -> list[_Function]:
    """The definition of the code. Python 3.10 does not tell apart the lambdas of one line, so it gives them all."""
    found = [
        node
        for node in _functions_in("".join(linecache.getlines(code.co_filename)))
        if getattr(node, "name", "<lambda>") == code.co_name
        and min(part.lineno for part in (node, *getattr(node, "decorator_list", ()))) == code.co_firstlineno
    ]
    if len(found) < 2 or sys.version_info < (3, 11):
        return found
    places = [place for place in code.co_positions() if None not in place and place[2:] != (0, 0)]

    def has_all_places(node: _Function) -> bool:
        start = (node.lineno, node.col_offset)
        end = (node.end_lineno, node.end_col_offset)
        # An outer lambda has an instruction with the place of the whole inner one.
        spans = [((line, column), (last_line, last_column)) for line, last_line, column, last_column in places]
        return all(start < first and last <= end for first, last in spans)

    # Outer definitions come first.
    return list(filter(has_all_places, found))[-1:] or found


def _of_tree(function: _Function, values: Mapping[str, Any], describe: Callable[[Any], str]) -> str:
    own = {node.arg for node in ast.walk(function) if isinstance(node, ast.arg)}
    own |= {node.id for node in ast.walk(function) if isinstance(node, ast.Name) and type(node.ctx) is ast.Store}
    numbers: dict[str, int] = {}

    def text(node: Any) -> str:
        match node:
            case ast.Name(name) | ast.arg(name) if name in own:
                return f"#{numbers.setdefault(name, len(numbers))}"
            case ast.Name(name):
                return f"<{describe(values[name])}>" if name in values else name
            case ast.Constant(value):
                return ascii(value)
            case ast.JoinedStr(parts):
                # Some releases have empty texts among the parts.
                return "f" + text([part for part in parts if getattr(part, "value", None) != ""])
            case ast.AST():
                # A later release may add fields, which are empty in code that an earlier one can run.
                fields = [item for item in sorted(vars(node).items()) if item[0] in node._fields]
                kept = [f"{name}={text(part)}" for name, part in fields if name not in _WITHOUT_EFFECT and part]
                return f"{type(node).__name__}({','.join(kept)})"
            case list():
                return f"[{','.join(map(text, node))}]"
        return ascii(node)

    if isinstance(function, ast.Lambda):
        return text([function.args, ast.Return(function.body)])
    return text([function.args, *function.body[ast.get_docstring(function) is not None :]])
