"""Turns recorded graphs into a job file: fuses the steps in Python into stages, and wires the operators."""

from __future__ import annotations

import json
import os
import re
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from copy import copy, deepcopy
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import cloudpickle

from pyflink._job import config as keys
from pyflink._job import environment, uids
from pyflink._job.graph import Call, Graph, Node, Operator, Stream
from pyflink._job.payloads import Payloads
from pyflink._runtime import program
from pyflink.common.typeinfo import RowTypeInfo
from pyflink.util.exceptions import JavaException

# These steps emit rows that have their field names already.
_KEEPS_NAMES = ("filter", "key", "cast", "collection", "timestamp")
_NAME_BYTES_MAX = 200
# A reference to this variable carries a secret in hexadecimal digits, which the cluster seals.
_CARRIED = "WEIR_WRITTEN_"


class Secret(str):
    """A password of a connector."""


@dataclass
class Job:
    graph: Graph
    name: str
    sinks: list[Node]
    config: dict[str, Any]
    # Configuration that holds unless `config` has the key.
    defaults: dict[str, Any] = field(default_factory=dict)


def text(jobs: Sequence[Job], pickle_directory: Path | None, is_local: bool) -> str:
    """One job file for all `jobs`. It has their secrets."""
    # The functions of a local job inherit the program's environment.
    names = set() if is_local else environment.listed(job.config for job in jobs)
    variables = environment.carried(names, _has_secrets(jobs))
    payloads = Payloads(pickle_directory, variables)
    lowering = _Lowering(jobs, payloads, is_local)
    document = _document(jobs, lowering)
    payloads.check_size()
    calls = (operator for operator in document["operators"] if operator["kind"] != "python_process")
    of_tables = [function for operator in calls for function in python_functions(operator)]
    if not is_local:
        environment.warn_of_unlisted(names, lowering.files, payloads.pickles, {each["code"] for each in of_tables})
    for function in of_tables if variables else ():
        environment.give_to_table_function(function, variables)
    written = json.dumps(_literal(document), ensure_ascii=False, indent=1)
    # The file is read as YAML, which takes neither these characters nor the surrogates of `ensure_ascii`.
    return re.sub("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]", lambda found: f"\\u{ord(found[0]):04x}", written)


def plan(job: Job) -> str:
    """The job file without its secrets and its pickled functions."""
    document = _literal(_document([job], _Lowering([job], None, is_local=True)))
    return re.sub(rf"\$\$\{{env:{_CARRIED}\w*\}}", "******", json.dumps(document, ensure_ascii=False, indent=1))


def _document(jobs: Sequence[Job], lowering: _Lowering) -> dict[str, Any]:
    name = " + ".join(dict.fromkeys(job.name for job in jobs)).encode()[:_NAME_BYTES_MAX].decode(errors="ignore")
    config = _shared_config(jobs)
    # The graph keeps its settings, since a later job of the program may have secrets or other variables.
    operators = deepcopy(lowering.operators())
    if not _has_secrets(jobs):
        for operator in operators:
            for function in python_functions(operator):
                function["has_secrets"] = False
    return {"name": name, "config": config, "operators": operators}


def _has_secrets(jobs: Sequence[Job]) -> bool:
    return any(str(job.config.get(keys.HAS_SECRETS)).lower() != "false" for job in jobs)


def python_functions(operator: Mapping[str, Any]) -> list[dict[str, Any]]:
    functions = [operator.get("function"), *operator.get("functions", ())]
    return [function for function in functions if isinstance(function, dict) and function.get("kind") == "python"]


def _shared_config(jobs: Sequence[Job]) -> dict[str, Any]:
    shared: dict[str, Any] = {}
    for job in jobs:
        for key, value in keys.for_job(job.config).items():
            if str(shared.setdefault(key, value)) != str(value):
                raise JavaException(
                    f"The jobs of this program become one, but set {key} to {shared[key]} and to {value}. "
                    "Give them one value, or run the program with `python`."
                )
    defaults = {key: value for job in jobs for key, value in job.defaults.items()}
    return keys.default_budget(shared) | defaults | shared


def _literal(value: Any) -> Any:
    """Keeps Weir from taking `${` in a text for a parameter."""
    if isinstance(value, Secret) and value and not re.fullmatch(r"\$\{(env|file):[^}]+\}", value):
        return _literal(f"${{env:{_CARRIED}{value.encode().hex()}}}")
    if isinstance(value, str):
        return value.replace("${", "$${")
    if isinstance(value, dict):
        return {name: _literal(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_literal(item) for item in value]
    return value


def upstream_first(ends: Sequence[Node]) -> list[Node]:
    """`ends` and all that they read, each after its inputs."""
    ordered: dict[Node, None] = {}
    pending = list(reversed(ends))
    while pending:
        unseen = [stream.node for stream in pending[-1].inputs if stream.node not in ordered]
        if unseen:
            pending += reversed(unseen)
        else:
            ordered[pending.pop()] = None
    return list(ordered)


def _parallelism(node: Node) -> int | None:
    while node.parallelism is None and node.follows_input:
        node = node.inputs[0].node
    return node.parallelism


class _Lowering:
    def __init__(self, jobs: Sequence[Job], payloads: Payloads | None, is_local: bool) -> None:
        self._payloads = payloads
        self._is_local = is_local
        self._own_modules = [] if is_local else _modules_beside_program()
        # Those that its stages carry.
        self.files: set[str] = set()
        self._jobs = {node: job for job in jobs for node in upstream_first(job.sinks)}
        self._readers: dict[Node, list[Stream]] = defaultdict(list)
        for node in self._jobs:
            for stream in node.inputs:
                self._readers[stream.node].append(stream)
        # Each operator is named by its first node.
        self._heads: dict[Node, Node] = {}
        self._stages: dict[Node, list[Call]] = defaultdict(list)
        for node in self._jobs:
            joins = isinstance(node, Call) and self._joins_stage_before(node)
            self._heads[node] = self._heads[node.inputs[0].node] if joins else node
            if isinstance(node, Call):
                self._stages[self._heads[node]].append(node)
        chosen = uids.Uids(list(self._jobs), lambda node: self._heads[node] is node)
        self._uids = {node: chosen.of[node] for node in self._jobs if node in chosen.of}
        if chosen.look_alikes and not is_local:
            named = (f"{chosen.of[node]} for {uids.label(node)}" for node in chosen.look_alikes)
            keys.warn_at_exit(
                "steps",
                "Some steps with state differ only in their lambdas or arguments, so an edit of those changes their "
                "uids. To keep their state through it, give `uid()` the present ones. In the order of the program, "
                f"they are: {'; '.join(named)}.",
            )
        if chosen.alike_statements and not is_local:
            keys.warn_at_exit(
                "statements",
                "Several statements read or write the same table, so their uids have suffixes. To add one to a running "
                f"job, give the new query's stream a `uid()`, or set '{keys.STATEMENT_UID}' before the new INSERT. To "
                "edit or remove one, name the old ones in that way by their present suffixes. In the order of the "
                f"program, they are: {', '.join(chosen.alike_statements)}.",
            )

    def _main_readers(self, node: Node) -> int:
        return sum(stream.side is None for stream in self._readers[node])

    def _joins_stage_before(self, node: Call) -> bool:
        stream = node.inputs[0]
        before = stream.node
        if not isinstance(before, Call) or stream.side is not None or self._main_readers(before) > 1:
            return False
        if uids.may_have_state(node) or node.starts_stage or before.ends_stage:
            return False
        # `weir run -p` can change the default of a job file.
        given = self._jobs[node].config.get(keys.PARALLELISM, 1 if self._is_local else None)
        default = None if given is None else int(given)
        parallelism = _parallelism(node) or default
        return parallelism == (_parallelism(before) or default) and (parallelism == 1 or not stream.has_turn)

    def operators(self) -> list[dict[str, Any]]:
        operators = []
        for node, uid in self._uids.items():
            common: dict[str, Any] = {"uid": uid, "kind": node.kind}
            if node.inputs:
                common["inputs"] = [self._input_name(stream) for stream in node.inputs]
            if _parallelism(node):
                common["parallelism"] = _parallelism(node)
            if isinstance(node, Operator):
                operators.append(common | node.settings)
                continue
            stage = self._stages[node]
            operators.append(common | self._stage_settings(stage))
            if not self._main_readers(stage[-1]):
                operators.append(common | {"uid": f"{uid}-unread", "kind": "blackhole", "inputs": [uid]})
        return operators

    def _input_name(self, stream: Stream) -> str:
        head = self._heads[stream.node]
        if stream.side is None:
            return self._uids[head]
        return f"{self._uids[head]}.{self._output_name(stream)}"

    def _output_name(self, side: Stream) -> str | None:
        """Two steps of a stage may use the same tag."""
        if not isinstance(side.node, Call):
            return uids.side_name(side)
        return f"{uids.side_name(side)}-{self._stages[self._heads[side.node]].index(side.node)}"

    def _stage_settings(self, stage: Sequence[Call]) -> dict[str, Any]:
        first = stage[0]
        steps: list[program.Step] = []
        tags: list[tuple[int, Any]] = []
        side_outputs = []
        # Within a stage there is nothing to deal.
        working = [node for node in stage if node.kind != "deal" or node is stage[-1]]
        for node in working:
            if node is not first and _needs_cast(node):
                steps.append(program.cast_step(node.inputs[0].type_info))  # type: ignore[arg-type]
            sides = {self._output_name(side): side for side in self._readers[node] if side.side is not None}
            tags += [(len(steps), _stored_tag(side)) for side in sides.values()]
            side_outputs += [{"name": name, "schema": side.schema()} for name, side in sides.items()]
            steps.append(node.step)
        graph = self._jobs[first].graph
        last = stage[-1]
        output = next((stream for stream in self._readers[last] if stream.side is None), Stream(last))
        input_types = [stream.stored_type() for stream in first.inputs]
        labels = ", ".join(map(uids.label, working))
        pickled = program.payload(
            steps,
            input_type=input_types[0],
            output_type=output.stored_type(),
            broadcast_type=input_types[1] if len(first.inputs) > 1 else None,
            side_outputs=tags,
            job_parameters=graph.job_parameters,
            name=first.name or first.kind,
        )
        outline = f"{labels} on {input_types}"
        if uids.is_keyed(first):
            # Workers of 0.3 refuse a setting that they do not know, so the versions end the outline.
            stated = str(self._jobs[first].config.get(keys.SAME_KEYS_AS, "")).replace(",", " ").split()
            outline += f"; key versions: {' '.join([uids.key_version(first), *stated])}"
        function = {
            "kind": "python",
            "factory": (self._payloads or Payloads(None, {})).factory(output.has_turn),
            "outline": outline,
            "payload": self._payloads.add(pickled, labels) if self._payloads else "",
            "python_version": f"{sys.version_info.major}.{sys.version_info.minor}",
            "executable": sys.executable if self._is_local else graph.python_executable or "python3",
            "is_local": True,
        }
        files = [] if self._is_local else list(dict.fromkeys(graph.python_files + self._own_modules))
        if files:
            function["files"] = files
            self.files.update(files)
        settings = {"kind": "python_process", "function": function, "schema": output.schema()}
        if uids.is_keyed(first):
            settings["key"] = [program.KEY]
        if side_outputs:
            settings["side_outputs"] = side_outputs
        return settings


def _stored_tag(side: Stream) -> Any:
    tag: Any = copy(side.side)
    tag.type_info = side.stored_type()
    return tag


def _needs_cast(node: Call) -> bool:
    """A function gets rows with field names, whether or not it shares a stage with the one before."""
    stream = node.inputs[0]
    return isinstance(stream.type_info, RowTypeInfo) and stream.node.kind not in _KEEPS_NAMES


def _modules_beside_program() -> list[str]:
    """The program's own modules that it has imported. Pickles name their functions, and do not hold them."""
    program_path = getattr(sys.modules["__main__"], "__file__", None)
    if program_path is None:
        return []
    directory = Path(program_path).resolve().parent
    found = []
    for name, module in list(sys.modules.items()):
        if "." in name or name.startswith("__") or name in ("pyflink", "weir"):
            continue
        members = getattr(module, "__dict__", {})
        path = next(iter(members.get("__path__", ())), members.get("__file__"))
        if not path or Path(path).resolve().parent != directory:
            continue
        if members.get("__file__"):
            found.append(os.path.abspath(path))
        else:
            # A directory without `__init__.py` would lose its name among the files.
            cloudpickle.register_pickle_by_value(module)
    return sorted(found)
