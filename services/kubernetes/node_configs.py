"""Watches CiliumNodeConfigs, and computes the overrides of each node's settings.

As in Cilium, only the objects in the installation's namespace count. Other namespaces are watched
only to report objects that were probably meant for Cilia.
"""

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.node_config import OVERRIDABLE, Override
from cilia.manifests.documents import Document, Field
from cilia.manifests.errors import BadPolicy
from cilia.migration.fields import text_at, values_at
from cilia.migration.node_config import KIND, read_node_config
from services.kubernetes.api.optional import OptionalReflector
from services.kubernetes.api.resources import NODE_CONFIGS
from services.kubernetes.config import NodeConfigsConfig
from services.kubernetes.watches import Watches

MAX_WARNINGS: Final = 10
MAX_NAMES: Final = 5


class _Entry(NamedTuple):
    selector: LabelSelector | None = None
    overrides: tuple[Override, ...] = ()
    problems: tuple[str, ...] = ()


class NodeConfigs:
    """The converted objects. ``store`` has an empty entry for each misplaced one."""

    def __init__(self, watches: Watches, config: NodeConfigsConfig) -> None:
        self._config = config
        self.store = watches.add(OptionalReflector(watches.client, NODE_CONFIGS, self._read))

    def counts(self, key: str) -> bool:
        """Return True if an object is in the installation's namespace."""
        return key.partition("/")[0] == self._config.namespace

    def snapshot(self) -> "Selection":
        """Return the current objects, in the order of their names."""
        return Selection([self.store.objects[key] for key in sorted(filter(self.counts, self.store.objects))])

    def warnings(self) -> tuple[str, ...]:
        """Return the keys and objects that have no effect."""
        found = [*islice(self._list_problems(), MAX_WARNINGS + 1)]
        found[MAX_WARNINGS:] = [f"further keys of {KIND}s have no effect" for _ in found[MAX_WARNINGS:]]
        if others := [*islice((key for key in self.store.objects if not self.counts(key)), MAX_NAMES + 1)]:
            names = ", ".join(others[:MAX_NAMES]) + " and more" * (len(others) > MAX_NAMES)
            found.append(f"Cilia ignores {KIND} {names}; only the namespace {self._config.namespace} counts")
        return tuple(found)

    def _list_problems(self) -> Iterator[str]:
        return (f"{KIND} {key}: {text[:300]}" for key, each in self.store.objects.items() for text in each.problems)

    def _read(self, text: msgspec.Raw) -> _Entry | None:
        at = Field(Document(KIND), "", msgspec.json.decode(text))
        if text_at(at, "metadata", "namespace") != self._config.namespace:
            return _Entry() if values_at(at, "spec", "defaults").keys() & OVERRIDABLE else None
        try:
            found = read_node_config(at, allowed=self._config.allowed_keys, blocked=self._config.blocked_keys)
        except BadPolicy as error:
            return _Entry(problems=(f"the object has no effect: {error.without_place}",))
        problems = tuple(f"{each.key} has no effect: {each.reason}" for each in found.lost)
        return _Entry(found.selector, found.overrides, problems)


class Selection(NamedTuple):
    """Objects in rising precedence."""

    entries: list[_Entry]

    def overrides_of(self, labels: Mapping[str, str]) -> tuple[Override, ...]:
        """Return the overrides of a node."""
        texts = [f"{key}={value}" for key, value in labels.items()] if self.entries else []
        matching = (each for each in self.entries if each.selector is not None and each.selector.selects(texts))
        merged = {override.setting: override for each in matching for override in each.overrides}
        return tuple(merged[name] for name in sorted(merged))
