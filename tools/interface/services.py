"""Lists the components' public interface, for the compatibility check.

It covers programs, settings, RPCs, NATS subjects, metrics and Helm values.
"""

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

from cilia.contracts.messages import SignedMessage
from cilia.contracts.subjects import Subjects
from cilia.runtime.configuration.config import settings_of
from tools.interface import Facts
from tools.interface.kinds import Direction, describe_annotation, describe_schema
from tools.interface.python import describe_message

_METRIC: Final = re.compile(r"^\| `(\w+)` \| (counter|gauge|histogram) \| ([^|]*)\|", re.MULTILINE)
_WEB_ROUTE: Final = re.compile(r'(?:web\.(get|post)\(|case \(b"(GET)", b)"(/[^"]*)"')
_CHART: Final = Path("deploy/helm/cilia/values.schema.json")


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
    chart = json.loads(_CHART.read_text())
    yield from describe_schema(Direction.INPUT, "helm", "$", chart, chart.get("definitions", {}))


def _module(path: Path) -> Any:
    return import_module(".".join(path.with_suffix("").parts))


def _settings(owner: str, config_type: type) -> Facts:
    for setting in settings_of(config_type):
        yield owner, setting.name
        yield from ((f"{Direction.INPUT} {owner}", word) for word in describe_annotation(setting.name, setting.type))


def _calls(path: Path, text: str) -> Facts:
    """Yield the calls that a module serves."""
    owner = path.parts[1] if path.parts[0] == "services" else "all"
    for call, request in find_handlers(path, text):
        is_signed = owner != "agent" and issubclass(request, SignedMessage)
        yield f"calls {owner}", f"{call}.*" if is_signed else call
        yield from ((f"request {owner}.{call}", field) for field in request.__struct_fields__)
        yield from describe_message(f"{Direction.INPUT} request {owner}.{call}", request)


def find_handlers(path: Path, text: str) -> Iterator[tuple[str, Any]]:
    """Yield the name and the request type of each call for which a module has a handler."""
    for handled, watched in re.findall(r"([\w.]*[A-Z_]{2,})\.handled_by\(|\bView\((WATCH_\w+)", text):
        declared = attrgetter(handled or watched)(_module(path))
        yield declared.name, declared.request


def _subjects() -> Facts:
    subjects = Subjects("local")
    for name, method in inspect.getmembers(subjects, inspect.ismethod):
        if not name.startswith("_") and name not in ("every", "asked_node"):
            parameters = inspect.signature(method).parameters
            required = [each for each in parameters if parameters[each].default is inspect.Parameter.empty]
            for given in (parameters, required):
                subject = method(*(SimpleNamespace(name="*") if each == "table" else "*" for each in given))
                yield "subjects", subject.replace(".local.", ".*.")


def _metrics() -> Facts:
    """Yield the manual's metrics, which other tests compare with the code."""
    for name, kind, labels in _METRIC.findall(Path("docs/reference/metrics.md").read_text()):
        yield "metrics", name
        yield f"{Direction.OUTPUT} metrics", f"{name}:{kind}"
        yield from ((f"labels {name}", label) for label in re.findall(r"\w+", labels))
