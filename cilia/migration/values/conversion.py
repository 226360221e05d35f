"""Collects the results of converting Cilium's Helm values: Cilia's values, and the findings."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeVar

from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Value
from cilia.migration.values.given import HelmValue, Installation
from cilia.migration.values.readers import is_unset
from cilia.migration.variables import describe_unresolved

T = TypeVar("T")


@dataclass(slots=True)
class Conversion:
    """A conversion in progress."""

    installation: Installation
    values: dict[str, Any] = field(default_factory=dict)
    findings: dict[str, MigrationFinding] = field(default_factory=dict)

    def read(self, key: str, reader: Callable[[Value], T], default: T) -> T:
        """Return one of Cilium's values. An invalid one is reported, and yields the default."""
        given = self.installation.given.get(key)
        if given is None or is_unset(given.value):
            return default
        if not (problem := describe_unresolved(given.value)):
            try:
                return reader(given.value)
            except ValueError as error:
                problem = str(error) if key.endswith(("extraArgs", "extraEnv")) else f"{given.value!r}: {error}"
        self.report(key, Support.UNKNOWN, f"not converted: {problem}")
        return default

    def write(self, target: str, value: object, *keys: str) -> None:
        """Set one of Cilia's values, and report the keys of Cilium from which it follows."""
        parents, marker, setting = target.partition("settings.")  # a setting's name keeps its dots
        *steps, last = (*f"{parents}settings".split("."), setting) if marker else target.split(".")
        table = self.values
        for step in steps:
            table = table.setdefault(step, {})
        table[last] = value
        self.accept(f"it becomes {target}: {json.dumps(value)}", *keys)

    def accept(self, detail: str, *keys: str) -> None:
        """Report each of the keys as unchanged, if the installation sets it."""
        for key in keys:
            if key in self.installation.given:
                self.report(key, Support.UNCHANGED, detail)

    def report(self, key: str, support: Support, detail: str) -> None:
        """Record a finding for a key, even if it is not set. Only a key's first finding is kept."""
        given = self.installation.given.get(key, HelmValue(key, None, self.installation.source))
        self.findings.setdefault(key, MigrationFinding(support, f"value {given.name}", detail, given.source))
