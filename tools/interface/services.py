"""Lists the components' public interface, for the compatibility check.

It covers programs, settings, RPCs, NATS subjects, metrics and Helm values.
"""

import ast
import inspect
import json
import re
import tomllib
from collections.abc import Iterator
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from tools.interface import ANY, Facts
from tools.interface.kinds import Direction, describe_annotation, describe_schema
from tools.interface.python import describe_message

_METRIC: Final = re.compile(r"^\| `(\w+)` \| (counter|gauge|histogram) \| ([^|]*)\|", re.MULTILINE)
_WEB_ROUTE: Final = re.compile(r'(?:web\.(get|post)\(|case \(b"(GET)", b)"(/[^"]*)"')
_CHART: Final = Path("deploy/helm/cilia/values.schema.json")
_RULES: Final = Path("deploy/prometheus/compatibility.yaml")


def collect_services() -> Facts:
    """Yield the components' interface, including HTTP routes, for the current directory's tree."""
    scripts = tomllib.loads(Path("pyproject.toml").read_text())["project"]["scripts"]
    yield from (("programs", name) for name in scripts)
    sources = {path: path.read_text() for root in ("cilia", "services") for path in sorted(Path(root).rglob("*.py"))}
    for path, text in sources.items():
        if program := re.search(r'run_(?:blocking_)?service\("([\w-]+)", Config', text):
            yield from _settings(f"settings {program[1]}", _module(path).Config)
        yield from _calls(path, text)
        yield from (("calls agent", call) for call in re.findall(r'call\.call == "([\w-]+)"', text))
        yield from (("routes", f"{(one or other).upper()}:{url}") for one, other, url in _WEB_ROUTE.findall(text))
    for proto in sorted(Path("cilia/flows/hubble/proto").glob("*.proto")):
        yield from ((f"grpc {proto.stem}", name) for name in re.findall(r"rpc (\w+)", proto.read_text()))
    yield from _subjects()
    yield from _metrics()
    if _CHART.exists():
        chart = json.loads(_CHART.read_text())
        yield from describe_schema(Direction.INPUT, "helm", "$", chart, chart.get("definitions", {}))


def _module(path: Path) -> Any:
    return import_module(".".join(path.with_suffix("").parts))


def _settings(owner: str, config_type: type) -> Facts:
    config: Any = import_module("cilia.config")
    list_settings = getattr(config, "settings_of", None) or config._settings
    renamed = config.old_settings_of(config_type) if hasattr(config, "old_settings_of") else ()
    for setting in (*list_settings(config_type), *renamed):
        yield owner, setting.name
        yield from ((f"{Direction.INPUT} {owner}", word) for word in describe_annotation(setting.name, setting.type))


def _calls(path: Path, text: str) -> Facts:
    """Yield the calls that a module serves."""
    owner = path.parts[1] if path.parts[0] == "services" else "all"
    for call, request in find_handlers(path, text):
        yield from ((f"calls {owner}", subject) for subject in _call_subjects(call, request, path))
        yield from ((f"request {owner}.{call}", field) for field in request.__struct_fields__)
        yield from describe_message(f"{Direction.INPUT} request {owner}.{call}", request)


def find_handlers(path: Path, text: str) -> Iterator[tuple[str, Any]]:
    """Yield the name and the request type of each call for which a module has a handler.

    Releases without ``handled_by`` have tables of the form ``{"name": (RequestType, handler)}``.
    """
    for handled, watched in re.findall(r"([\w.]*[A-Z_]{2,})\.handled_by\(|\bView\((WATCH_\w+)", text):
        declared = attrgetter(handled or watched)(_module(path))
        yield declared.name, declared.request
    if '": (' not in text or path.parts[1] == "commands":
        return
    tables = (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Dict))
    for key, value in (pair for table in tables for pair in zip(table.keys, table.values, strict=True)):
        match key, value:
            case ast.Constant(str(call)), ast.Tuple([ast.Name(name), _]):
                request = getattr(_module(path), name, None)
                if isinstance(request, type) and hasattr(request, "__struct_fields__"):
                    yield call, request


def _call_subjects(call: str, request: type, path: Path) -> Iterator[str]:
    """Yield the last tokens of the subjects on which a call is served on a bus without TLS."""
    calls = import_module("cilia.calls")
    if path.parts[1] == "agent":
        yield call
    elif hasattr(calls, "subjects_of_call"):
        yield from calls.subjects_of_call(call, request, has_tls=False)
    else:
        yield f"{call}.*" if hasattr(request, "signer") else call


def _subjects() -> Facts:
    subjects = import_module("cilia.contracts.subjects").Subjects("local")
    for name, method in inspect.getmembers(subjects, inspect.ismethod):
        if not name.startswith("_") and name not in ("every", "asked_node"):
            parameters = inspect.signature(method).parameters
            required = [each for each in parameters if parameters[each].default is inspect.Parameter.empty]
            for given in (parameters, required):
                subject = method(*(SimpleNamespace(name="*") if each == "table" else "*" for each in given))
                yield "subjects", subject.replace(".local.", ".*.")


def _metrics() -> Facts:
    """Yield the manual's metrics, which other tests compare with the code, and recorded ones."""
    pages = Path("docs").rglob("metrics.md")  # the page's folder differs between releases
    for name, kind, labels in _METRIC.findall("".join(page.read_text() for page in sorted(pages))):
        yield "metrics", name
        yield f"{Direction.OUTPUT} metrics", f"{name}:{kind}"
        yield from ((f"labels {name}", label) for label in re.findall(r"\w+", labels))
    if _RULES.exists():
        for name in re.findall(r"record: (\w+)", _RULES.read_text()):
            yield "metrics", name
            yield f"labels {name}", ANY  # tests/unit/deploy/test_compatibility.py evaluates them
