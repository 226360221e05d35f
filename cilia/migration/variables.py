"""Substitutes ``${NAME}``, ``${NAME:=default}`` and ``${NAME/old/new}``, as Flux does."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from cilia.manifests.documents import Field
from cilia.migration.fields import is_object, list_at, mapping_at, text_at

_VARIABLE_RE: Final = re.compile(r"(?<!\$)\$\{([A-Za-z_]\w*)(?::?[=-]([^${}\n]*)|(//?)([\w.-]+)/([\w.-]*))?\}")
_UNRESOLVED_RE: Final = re.compile(r"\$\{(\w+)")
_ENCRYPTED: Final = "ENC[AES256_GCM,"


@dataclass(frozen=True, slots=True)
class Variables:
    """The variables that apply to some files."""

    values: Mapping[str, str | None] = field(default_factory=dict)
    """None stands for a variable that is defined, but whose value is unknown."""
    is_complete: bool = True
    """No other variables are defined, so that defaults apply."""

    def overridden(self, given: Mapping[str, str]) -> "Variables":
        """Return the variables with some values replaced."""
        return Variables({**self.values, **given}, self.is_complete)

    def substitute(self, text: str) -> str:
        """Replace variables. A variable whose value is not certain stays in the text."""
        return _VARIABLE_RE.sub(self._replace, text)

    def _replace(self, found: re.Match[str]) -> str:
        value = self.values.get(found[1], found[2] if self.is_complete else None)
        if value and found[3]:
            return value.replace(found[4], found[5], 1 if found[3] == "/" else -1)
        return found[0] if value is None else value or found[2] or ""


def describe_unresolved(value: object) -> str:
    """Return advice about the variables or the template in a value; empty if it has none."""
    text = str(value)
    if names := dict.fromkeys(_UNRESOLVED_RE.findall(text)):
        return f"a variable has no value; pass {' '.join(f'--var {name}=...' for name in names)}"
    if _ENCRYPTED in text:
        return "it is encrypted; check the decrypted file"
    return "it is a template; check the rendered output" if "{{" in text or "{%" in text else ""


def variables_of(kustomization: Field, documents: Sequence[Field]) -> Variables:
    """Return the variables of a Flux Kustomization. Of a Secret, only the names are read."""
    values, is_complete = dict[str, str | None](), True
    own = text_at(kustomization, "metadata", "namespace")
    for ref in list_at(kustomization, "spec", "postBuild", "substituteFrom"):
        found = [at for at in documents if is_object(at, text_at(ref, "kind"), text_at(ref, "name"))]
        if found:
            found = [at for at in found if text_at(at, "metadata", "namespace") == own] or found
            values |= _agreed([*map(_read_source, found)])
        else:  # it may override any earlier variable
            values, is_complete = dict.fromkeys(values), False
    values |= {
        name: _read_value(at) for name, at in mapping_at(kustomization, "spec", "postBuild", "substitute").items()
    }
    return Variables(values, is_complete)


def find_variables(documents: Sequence[Field]) -> Variables:
    """Return the variables on which all Flux Kustomizations agree, for files that none applies."""
    found = [variables_of(at, documents) for at in documents if mapping_at(at, "spec", "postBuild")]
    return Variables(_agreed([each.values for each in found]), all(each.is_complete for each in found))


def _read_source(at: Field) -> dict[str, str | None]:
    items = mapping_at(at, "data") | mapping_at(at, "stringData")
    return {name: None if is_object(at, "Secret") else _read_value(each) for name, each in items.items()}


def _read_value(at: Field) -> str | None:
    return None if at.value is None or describe_unresolved(at.value) else str(at.value).replace("\n", "")


def _agreed(tables: Sequence[Mapping[str, str | None]]) -> dict[str, str | None]:
    agreed: dict[str, str | None] = {}
    for table in tables:
        agreed |= {name: value if agreed.get(name, value) == value else None for name, value in table.items()}
    return agreed
