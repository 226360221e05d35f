"""The interface through which the policy reconciler passes HTTP and TLS rules to Envoy.

services.agent.features.proxy implements it.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from services.agent.base.errors import PatternsDoNotFit
from services.agent.core.policy.automaton_maps import PackedAutomaton


@dataclass(frozen=True, slots=True)
class Redirects:
    """The kernel's part of a subject's HTTP and TLS rules (bpf/maps/http_proxy.h)."""

    entries: dict[PolicyKey, PolicyEntry] = field(default_factory=dict)
    automata: dict[int, PackedAutomaton] = field(default_factory=dict)
    refusal: PatternsDoNotFit | None = None


class ProxyRules(Protocol):
    """Gives Envoy the HTTP and TLS rules of the local subjects."""

    def set_pending(self, subject: Identity, entries: Mapping[PolicyKey, PolicyEntry], /) -> None:
        """Record the entries of a subject's next policy; none if it has no HTTP or TLS rules."""

    def redirects(self, subject: Identity, /) -> Redirects | None:
        """Return what to write to the kernel, or None while that must wait for Envoy."""

    def is_confirmed(self, subject: Identity, /) -> bool:
        """Return True if Envoy has confirmed the rules of a subject's next policy."""

    def mark_enforced(self, subject: Identity, /) -> None:
        """Note that the kernel enforces a subject's next policy."""


class NoProxy:
    """The rules of a reconciler without Envoy. Proxied entries allow nothing."""

    def set_pending(self, _subject: Identity, _entries: Mapping[PolicyKey, PolicyEntry], /) -> None:
        """Do nothing."""

    def redirects(self, _subject: Identity, /) -> Redirects:
        """Return no entries."""
        return Redirects()

    def is_confirmed(self, _subject: Identity, /) -> bool:
        """Return True."""
        return True

    def mark_enforced(self, _subject: Identity, /) -> None:
        """Do nothing."""
