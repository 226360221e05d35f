"""Substitutes ``${NAME}`` and ``${NAME:=default}``, as Flux and envsubst do."""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from cilia.migration.fields import list_at, mapping_at, text_at
from cilia.policy.language.documents import Field

_VARIABLE_RE: Final = re.compile(r"(?<!\$)\$\{([A-Za-z_]\w*)(?::?[=-]([^${}\n]*))?\}")
_UNRESOLVED_RE: Final = re.compile(r"\$\{(\w+)")


def substitute(text: str, variables: Mapping[str, str]) -> str:
    """Replace variables. A variable with neither a value nor a default stays in the text."""
    return _VARIABLE_RE.sub(lambda found: variables.get(found[1], found[0] if found[2] is None else found[2]), text)


def describe_unresolved(value: object) -> str:
    """Return advice about the variables or the template in a value; empty if it has none."""
    if names := dict.fromkeys(_UNRESOLVED_RE.findall(str(value))):
        return f"a variable has no value; pass {' '.join(f'--var {name}=...' for name in names)}"
    return "it is a template; check the rendered output" if "{{" in str(value) else ""


def find_variables(documents: Sequence[Field]) -> dict[str, str]:
    """Return the variables of Flux's Kustomizations, unless they have conflicting values."""
    tables = [mapping_at(at, "spec", "postBuild", "substitute") for at in documents]
    wanted = {text_at(ref, "name") for at in documents for ref in list_at(at, "spec", "postBuild", "substituteFrom")}
    config_maps = (at for at in documents if text_at(at, "kind") == "ConfigMap")
    tables += [mapping_at(at, "data") for at in config_maps if text_at(at, "metadata", "name") in wanted]
    values = defaultdict(set)
    for table in tables:
        for name, at in table.items():
            values[name].add(text_at(at))
    unique = {name: found.pop() for name, found in values.items() if len(found) == 1}
    return {name: value for name, value in unique.items() if value and "\n" not in value}
