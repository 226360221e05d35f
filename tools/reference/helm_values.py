"""Generates the reference of Helm values from the chart.

values.schema.json lists the values with their types. values.yaml gives each value's default, and
its description in the comment above it. A value without a default is described in the schema.
"""

import json
import re
import sys
from collections.abc import Iterator
from typing import Any, Final

import yaml

from tools.reference.markdown import table
from tools.tree import ROOT

CHART: Final = ROOT / "deploy/helm/cilia"
_SCHEMA: Final = json.loads((CHART / "values.schema.json").read_text())
_HEAD: Final = ("value", "type or choices", "default", "description")
_COMMENTED_KEY: Final = re.compile(r"^((?: *#.*\n)*)( *)(\w+):", re.MULTILINE)
_INTRODUCTION: Final = """\
# Helm values

Pass these values with `--set` or `-f` to `cilia install`, `cilia upgrade` or Helm.
[The Helm chart](chart.md) explains what the chart installs.

## General"""


def render() -> Iterator[str]:
    """Yield the blocks of the page: the top-level values, then a section for each group."""
    text = (CHART / "values.yaml").read_text()
    defaults, comments = yaml.safe_load(text), read_comments(text)
    groups = {name: each for name, each in _SCHEMA["properties"].items() if "properties" in each}
    general = {name: each for name, each in _SCHEMA["properties"].items() if name not in groups}
    yield from (_INTRODUCTION, table(_HEAD, _rows(general, defaults, comments)))
    for name, group in groups.items():
        yield from (f"## {name}", comments[name], table(_HEAD, _rows({name: group}, defaults, comments)))


def read_comments(text: str) -> dict[str, str]:
    """Return the comment above each key of values.yaml as Markdown, by the key's dotted path."""
    comments, path = {}, list[str]()
    for lines, indent, key in _COMMENTED_KEY.findall(text):
        path[len(indent) // 2 :] = [key]
        comment = " ".join(line.lstrip(" #") for line in lines.splitlines())
        comments[".".join(path)] = re.sub(r"docs/([\w/-]+\.md)", r"[\1](../\1)", comment)
    return comments


def _rows(
    properties: dict[str, Any], defaults: dict[str, Any], comments: dict[str, str], *, prefix: str = ""
) -> Iterator[tuple[str, ...]]:
    for key, entry in properties.items():
        name = prefix + key
        schema = _SCHEMA["definitions"][entry["$ref"].rpartition("/")[2]] if "$ref" in entry else entry
        if "properties" in schema and any(each.startswith(f"{name}.") for each in comments):
            yield from _rows(schema["properties"], defaults[key], comments, prefix=f"{name}.")
        else:
            default = _inline_yaml(defaults[key]) if key in defaults else "not set"
            yield f"`{name}`", _describe_type(schema), default, comments.get(name, schema.get("description", ""))


def _describe_type(schema: dict[str, Any]) -> str:
    if "enum" in schema:
        return ", ".join(map(_inline_yaml, schema["enum"]))
    kind = " or ".join(schema["type"]) if isinstance(schema["type"], list) else str(schema["type"])
    if "maximum" in schema:
        return f"{kind}, {schema['minimum']} to {schema['maximum']}"
    return f"{kind}, at least {schema['minimum']}" if "minimum" in schema else kind


def _inline_yaml(value: object) -> str:
    text = yaml.safe_dump(value, default_flow_style=True, sort_keys=False, width=sys.maxsize)
    return f"`{text.splitlines()[0]}`"
