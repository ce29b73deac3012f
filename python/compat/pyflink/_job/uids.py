"""Derives the uids under which steps find their state again in a changed program.

A step with state is known by its kind, the names of its functions, its topic or path, and the nearest steps with state
before it. So its uid outlasts an edit of a function's body, a new stateless step and another parallelism. Steps that
agree in all of that are told apart by the first thing in which they differ, and never by their order in the program.

An operator of SQL keeps the uid that its planner has made of a table's name. Without such a name, its sources count.
Each statement reads its tables by itself, so the state of its operators only fits the positions of its own sources.
If two statements would share a uid, all operators of each get a suffix. A uid that the program gave takes its place.
"""

from __future__ import annotations

import hashlib
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from itertools import groupby
from operator import attrgetter, itemgetter
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, TypeVar

from pyflink._job import function_text
from pyflink._job.graph import Call, Node, Operator, Statement, Stream
from pyflink._runtime.pickling import dump_code
from pyflink.util.exceptions import JavaException

_STATELESS_OPERATORS = ("project", "filter", "union", "watermark")
# The setting that says which data an operator has. That of a watermark tells a source's from an assigner's.
_NAMING_SETTINGS = {
    "kafka_source": "topic",
    "kafka_sink": "topic",
    "file_source": "path",
    "file_sink": "path",
    "jdbc_sink": "table",
    "watermark": "straggler_timeout",
}
# How a planned uid begins if the program has named no table for it. The numbers follow the order of the program.
_NAMELESS = re.compile(r"^(query|UnnamedTable_\d+)-")
# Objects can refer to themselves, and to whole models.
_DEPTH_MAX = 5

Alike = TypeVar("Alike", Node, Statement)


def digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:8]


def plain_name(name: str) -> str:
    """A name that Weir takes, and that differs for different names."""
    plain = re.sub(r"[^A-Za-z0-9_-]", "_", name)[:100]
    return name if plain == name else f"{plain}-{digest(name)}"


def side_name(stream: Stream) -> str | None:
    if stream.side is None or isinstance(stream.side, str):
        return stream.side
    return "tag-" + plain_name(stream.side.tag_id)


def is_keyed(node: Call) -> bool:
    return node.inputs[0].has_key and node.kind != "tag"


def may_have_state(node: Node) -> bool:
    if isinstance(node, Call):
        return is_keyed(node) or len(node.inputs) > 1
    return node.kind not in _STATELESS_OPERATORS


def label(node: Node) -> str:
    """What a step is, such as `process(Detector)`. It has no value of a function, so it has no secret."""
    if isinstance(node, Operator):
        return f"{node.kind}({node.settings.get(_NAMING_SETTINGS.get(node.kind, ''), '')})"
    assert isinstance(node, Call)
    step = node.step.get("settings", node.step)
    names = [_name(step[part]) for part in ("assigner", "fold", "function") if step.get(part) is not None]
    names += [str(step[part]) for part in ("operation", "position") if part in step]
    return f"{node.kind}({', '.join(names)})"


def _name(function: Any) -> str:
    """Without its module and scope, since moving it changes nothing."""
    return str(getattr(function, "__name__", type(function).__name__))


class Uids:
    def __init__(self, nodes: Sequence[Node], is_operator: Callable[[Node], bool]) -> None:
        """Each of `nodes` comes after its inputs. Only those that begin an operator get a uid."""
        given = Counter(node.uid for node in nodes if node.uid)
        for name, count in given.items():
            if count > 1:
                raise JavaException(f"{count} steps have the uid {name!r}. Give each its own.")
        self.of: dict[Node, str] = {}
        # The functions with state whose uids an edit of a lambda or an argument can change.
        self.look_alikes: list[Call] = []
        # The suffixes of the statements that are look-alikes, in the order of the program.
        self.alike_statements: list[str] = []
        self._taken = {plain_name(name) for name in given}
        self._planned = _planned_uids(nodes)
        self._suffixes = self._suffixes_of_statements(nodes)
        # What the readers of a node know it by.
        self._known_as: dict[Node, set[str]] = {}
        depths: dict[Node, int] = {}
        for node in nodes:
            depths[node] = max((depths[read.node] + may_have_state(read.node) for read in node.inputs), default=0)
        for _, level in groupby(sorted(nodes, key=depths.__getitem__), depths.__getitem__):
            self._choose(list(level), is_operator)
        self.look_alikes.sort(key=lambda node: node.number)

    def _suffixes_of_statements(self, nodes: Sequence[Node]) -> dict[Statement | None, str]:
        members: dict[Statement, list[Node]] = defaultdict(list)
        for node in self._planned:
            if statement := _statement(node):
                members[statement].append(node)
        names = {each: plain_name(uid) for each in members if (uid := each.given_uid())}
        for name, count in Counter(names.values()).items():
            if count > 1:
                raise JavaException(f"{count} statements have the uid {name!r}. Give each its own.")
        unnamed = [statement for statement in members if statement not in names]
        uses = Counter(uid for statement in unnamed for uid in {self._planned[node] for node in members[statement]})
        alike = [each for each in unnamed if any(uses[self._planned[node]] > 1 for node in members[each])]
        reach = {statement: _with_readers(members[statement], nodes) for statement in alike}
        marks: list[Callable[[Statement], str]] = [
            lambda each: str(sorted(self._planned[node] for node in members[each])),
            lambda each: str(sorted(_lasting_name(node) for node in reach[each] if may_have_state(node))),
            lambda each: str(sorted(_described(_content(node)) for node in members[each])),
            lambda each: str(sorted(_described(_content(node)) for node in reach[each])),
        ]
        suffixes = {statement: digest(difference) for statement, difference in _differences(alike, marks, "")}
        self.alike_statements = [suffixes[statement] for statement in sorted(alike, key=lambda each: each.number)]
        return {statement: f"-{name}" for statement, name in (names | suffixes).items()}

    def _choose(self, level: Sequence[Node], is_operator: Callable[[Node], bool]) -> None:
        """No node of `level` is behind another of them that has state."""
        alike: dict[str, list[Node]] = defaultdict(list)
        for node in level:
            before = {name + (side_name(read) or "") for read in node.inputs for name in self._known_as[read.node]}
            suffix = self._suffixes.get(_statement(node), "")
            derived = f"{node.kind}-{digest(f'{sorted(before)}{label(node)}{suffix}')}"
            self._known_as[node] = {derived} if may_have_state(node) else before
            if not is_operator(node):
                continue
            if node.uid:
                self._set(node, plain_name(node.uid))
            elif isinstance(node, Operator) and node.planned_uid:
                self.of[node] = self._free(self._planned.get(node, node.planned_uid) + suffix)
            elif may_have_state(node) or node.kind == "watermark":
                alike[derived].append(node)
            else:
                self.of[node] = self._free(derived)
        for derived, group in alike.items():
            differences = dict(_differences(group, _MARKS, ""))
            for node in group:
                difference = differences[node]
                self._set(node, self._free(f"{derived}-{digest(difference)}" if difference else derived))
                if difference and isinstance(node, Call):
                    self.look_alikes.append(node)

    def _set(self, node: Node, uid: str) -> None:
        """Later steps depend on the uid, so they keep theirs if a user writes it out to rename this one."""
        self.of[node] = uid
        if may_have_state(node):
            self._known_as[node] = {uid}

    def _free(self, wanted: str) -> str:
        uid = wanted
        number = 1
        while uid in self._taken:
            number += 1
            uid = f"{wanted}-{number}"
        self._taken.add(uid)
        return uid


def _planned_uids(nodes: Sequence[Node]) -> dict[Node, str]:
    """Those of the planned operators with state. They differ within a statement."""
    sources: dict[Node, set[str]] = {}
    for node in nodes:
        sources[node] = set().union(*(sources[read.node] for read in node.inputs)) or {_lasting_name(node)}
    sinks: dict[Node, set[str]] = defaultdict(set)
    for node in reversed(nodes):
        for read in node.inputs:
            sinks[read.node] |= sinks[node] or {_lasting_name(node)}

    alike: dict[tuple[Statement | None, str], list[Node]] = defaultdict(list)
    for node in nodes:
        if isinstance(node, Operator) and node.planned_uid and (may_have_state(node) or node.kind == "watermark"):
            rest, is_nameless = _NAMELESS.subn("", node.planned_uid)
            uid = f"{rest}-{digest(f'{sorted(sources[node])}{label(node)}')}" if is_nameless else rest
            alike[node.statement, uid].append(node)
    marks = [lambda node: str(sorted(sinks[node])), lambda node: str(sorted(sources[node])), *_MARKS]
    return {
        node: f"{uid}-{digest(difference)}" if difference else uid
        for (_, uid), group in alike.items()
        for node, difference in _differences(group, marks, "")
    }


def _statement(node: Node) -> Statement | None:
    return node.statement if isinstance(node, Operator) else None


def _with_readers(firsts: Sequence[Node], nodes: Sequence[Node]) -> set[Node]:
    """`firsts`, and those of `nodes` that their rows reach. `rebalance` is left out, since it changes no uid."""
    reached = set(firsts)
    for node in nodes:
        if any(read.node in reached for read in node.inputs):
            reached.add(node)
    return {node for node in reached if node.kind != "deal"}


def _lasting_name(node: Node) -> str:
    planned_uid = node.planned_uid if isinstance(node, Operator) else None
    return node.uid or (planned_uid if planned_uid and not _NAMELESS.match(planned_uid) else label(node))


def _differences(
    group: Sequence[Alike], marks: Sequence[Callable[[Alike], str]], so_far: str
) -> Iterator[tuple[Alike, str]]:
    """Each node with those of its marks that set it apart from the others."""
    if len(group) == 1 or not marks:
        yield from ((node, so_far) for node in group)
        return
    parts: dict[str, list[Alike]] = defaultdict(list)
    for node in group:
        parts[marks[0](node)].append(node)
    for mark, part in parts.items():
        yield from _differences(part, marks[1:], so_far if len(parts) == 1 else f"{so_far}/{mark}")


def _way_to(node: Node) -> list[Node]:
    """The stateless steps between a node and the steps with state before it."""
    way = [node]
    for known in way:
        # `rebalance` changes no uid.
        before = [read.node.inputs[0].node if read.node.kind == "deal" else read.node for read in known.inputs]
        way += {step: None for step in before if not may_have_state(step) and step not in way}
    return way[1:]


def _content(node: Node) -> Any:
    return node.step if isinstance(node, Call) else getattr(node, "settings", None)


def _collection(value: Any, inner: Callable[[Any], str]) -> str | None:
    """The items of a collection, each described by `inner`, in an order that is the same in every run."""
    if isinstance(value, Mapping):
        return str(sorted((inner(key), inner(item)) for key, item in value.items()))
    if isinstance(value, set | frozenset):
        return str(sorted(map(inner, value)))
    if isinstance(value, list | tuple):
        return f"[{','.join(map(inner, value))}]"
    return None


def _described(value: Any, depth: int = 0) -> str:
    """The values in a step and the code of its lambdas, without what depends on their place in the file."""
    if isinstance(value, str | bytes | int | float | Enum | None):
        return repr(value)
    if isinstance(value, type) or depth > _DEPTH_MAX:
        return _name(value)
    inner = partial(_described, depth=depth + 1)
    if (items := _collection(value, inner)) is not None:
        return items
    if isinstance(value, CodeType):
        return f"{value.co_code!r}{value.co_names}{inner(value.co_consts)}"
    if isinstance(value, MethodType):
        return _name(value) + inner(value.__self__)
    if isinstance(value, FunctionType):
        parts: list[Any] = [value.__name__, value.__defaults__]
        with suppress(ValueError):
            parts += [cell.cell_contents for cell in value.__closure__ or ()]
        if value.__name__ == "<lambda>":
            parts += [value.__code__, *map(value.__globals__.get, value.__code__.co_names)]
        return ",".join(map(inner, parts))
    return _name(value) + inner(getattr(value, "__dict__", None))


def key_version(node: Call) -> str:
    """Changes with the key selectors of a keyed step, and not with Python. The letter tells it from a number."""
    selectors = [step.step["function"] for step in _way_to(node) if isinstance(step, Call) and step.kind == "key"]
    return "v" + digest(str(sorted({_behaviour(selector) for selector in selectors})))


def _behaviour(value: Any, depth: int = 0) -> str:
    """The code of a function and the values that it reads, without names that only its author sees."""
    if isinstance(value, str | bytes | int | float | Enum | itemgetter | attrgetter | None):
        return repr(value)
    if isinstance(value, type | ModuleType) or depth > _DEPTH_MAX:
        return _name(value)
    inner = partial(_behaviour, depth=depth + 1)
    if (items := _collection(value, inner)) is not None:
        return items
    if isinstance(value, FunctionType):
        return function_text.of_function(value, inner)
    parts: list[Any] = []
    if isinstance(value, partial):
        parts = [value.func, value.args, value.keywords]
    elif isinstance(value, MethodType):
        parts = [value.__func__, value.__self__]
    elif depth == 0:
        # Other objects, such as loggers, differ from one run of the program to the next.
        parts = [getattr(type(value), "get_key", type(value).__call__), getattr(value, "__dict__", None)]
    return _name(value) + ",".join(map(inner, parts))


# What tells steps apart, beginning with what is least likely to be edited.
_MARKS: list[Callable[[Node], str]] = [
    lambda node: node.name or "",
    lambda node: str([_described(_content(step)) for step in _way_to(node) if step.kind == "key"]),
    lambda node: str([label(step) for step in _way_to(node)]),
    lambda node: _described(_content(node)),
    lambda node: str([_described(_content(step)) for step in _way_to(node)]),
    # Steps that agree even in this do the same, so either may have the other's state.
    lambda node: hashlib.sha256(dump_code([_content(step) for step in (node, *_way_to(node))])).hexdigest(),
]
