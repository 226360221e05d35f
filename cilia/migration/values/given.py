"""The Helm values of one installation of Cilium, flattened to dotted keys."""

import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Field, Value
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.migration.fields import child, mapping_at, source_of, with_value
from cilia.migration.values.flags import HELM_KEYS
from cilia.migration.variables import describe_unresolved

_DOTTED_KEY: Final = re.compile(r"\w+(\.\w+)+")
_FREE_KEYS: Final = re.compile(r"(?i).*(annotations|labels|selector|options|tags|resources|quotas|clusters|pools)")


class HelmValue(NamedTuple):
    """A value, with the name and the source under which the user knows it."""

    name: str
    value: Value
    source: str
    is_flag: bool = False
    """It comes from ``cilium-config`` or from an argument, and so overrides the Helm value."""


@dataclass(slots=True)
class Installation:
    """The merged values of one installation."""

    source: str
    given: dict[str, HelmValue] = field(default_factory=dict)
    missing: list[MigrationFinding] = field(default_factory=list)
    """Findings about layers of values that could not be read."""
    files: set[str] = field(default_factory=set)
    """The files from which it takes values."""
    namespace: str = "kube-system"
    usual_network: str = ""
    """The default IPv4 pod network of the Kubernetes distribution, if that is known."""

    def add_layer(self, at: Field, prefix: str = "", *, below: str = "", file: str = "") -> None:
        """Add values as Helm reads them from a file. They may be YAML inside a string.

        Args:
            below: The key that has Cilium's values among those of a wrapper chart.
            file: The file from which the string was read.
        """
        self.files.add(file or at.document.source)
        layers = [at]
        if isinstance(at.value, str):
            try:
                layers = read_documents(at.value, file or source_of(at))
            except BadPolicy as error:
                self.mark_unreadable(at, describe_unresolved(at.value) or f"{at.path} {error.reason}")
                return
            for inner in () if file else layers:
                inner.document.places = {"": (0, 0)}  # its lines are not the file's
        for layer in (child(each, below) if below else each for each in layers):
            self.add(with_value(layer, self._without_dotted_keys(layer)), prefix)

    def add(self, at: Field, prefix: str = "") -> None:
        """Add values that override the earlier ones. A dot in a key nests, as in ``--set``."""
        if inner := mapping_at(at):
            for key, each in inner.items():
                self.add(each, f"{prefix}.{key}" if prefix else key)
        elif prefix.startswith("extraConfig."):
            self.set_flag(prefix.removeprefix("extraConfig."), at.value, source_of(at))
        elif prefix:
            if at.value is None:  # Helm removes the whole subtree
                self.given = {
                    key: each
                    for key, each in self.given.items()
                    if not ("extraConfig." if each.is_flag else key).startswith(f"{prefix}.")
                }
            if not (prefix in self.given and self.given[prefix].is_flag):
                self.given[prefix] = HelmValue(prefix, at.value, source_of(at))
        elif at.value:
            self.mark_unreadable(at, describe_unresolved(at.value) or "they are not a mapping")

    def set_flag(self, name: str, value: Value, source: str) -> None:
        """Add a flag of the agent or the operator, under the key of the Helm value that sets it."""
        self.given[HELM_KEYS.get(name, name)] = HelmValue(name, value, source, is_flag=True)

    def mark_unreadable(self, at: Field, reason: str) -> None:
        """Record that a layer of values could not be read."""
        self.missing.append(unread_values(reason, source_of(at)))

    def _without_dotted_keys(self, at: Field) -> Value:
        if not isinstance(at.value, dict):
            return at.value
        kept: dict[str, Value] = {}
        for key, each in mapping_at(at).items():
            if _DOTTED_KEY.fullmatch(key):
                detail = "not converted: Helm does not split a key at its dots, so Cilium ignores it; nest or remove it"
                self.missing.append(MigrationFinding(Support.UNKNOWN, f"value {key}", detail, source_of(each)))
            else:
                kept[key] = each.value if _FREE_KEYS.fullmatch(key) else self._without_dotted_keys(each)
        return kept


def unread_values(reason: str, source: str) -> MigrationFinding:
    """Return the finding about values of Cilium that could not be read."""
    detail = f"some values are not checked: {reason}; check the cluster, or pass all values with --values"
    return MigrationFinding(Support.UNKNOWN, "values", detail, source)
