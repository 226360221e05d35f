"""Keeps one API server watch per resource kind, regardless of the number of nodes.

Standby replicas watch too, so that a new leader does not have to list anything.
"""

from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import Raw

from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.kubernetes.api.client import Client
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import Resource

T = TypeVar("T")


class Watches:
    """The reflectors of all watched kinds. Subsystems register theirs when they are built."""

    def __init__(self, client: Client, metrics: Metrics) -> None:
        self.client = client
        self._metrics = metrics
        self._reflectors: dict[str, Reflector[Any]] = {}
        metrics.counters("cilia_api_requests_total", "requests sent to the API server", lambda: [({}, client.requests)])

    def watch(
        self, resource: Resource, read: Callable[[Raw], T | None], *, metadata_only: bool = False
    ) -> Reflector[T]:
        """Create the reflector of a kind. Each kind may be registered only once."""
        return self.add(Reflector(self.client, resource, read, metadata_only=metadata_only))

    def add(self, found: Reflector[T], *, name: str = "") -> Reflector[T]:
        """Register a reflector. A second reflector of a kind needs a name for its metrics."""
        plural = name or found.resource.plural
        assert plural not in self._reflectors, f"{plural} are already being watched"
        self._reflectors[plural] = found
        metrics, kind = self._metrics, name or found.resource.kind
        metrics.gauge(
            "watch_age_seconds",
            "time since the API server last confirmed that the watch is up to date",
            lambda: found.age_seconds,
            kind=kind,
        )
        metrics.gauge("watch_objects", "objects in the watch cache", lambda: len(found.objects), kind=kind)
        metrics.counters(
            "cilia_watch_lists_total", "full lists fetched from the API server", lambda: [({"kind": kind}, found.lists)]
        )
        return found

    def kinds(self) -> set[str]:
        """Return the watched kinds."""
        return {each.resource.kind for each in self._reflectors.values()}

    def loops(self) -> dict[str, Loop]:
        """Return the loops to supervise."""
        return {f"watch of {name}": each.run for name, each in self._reflectors.items()}

    def degraded_reason(self) -> str:
        """Return which kinds are behind the API server and why, or an empty text."""
        behind = [each for each in self._reflectors.values() if each.problem]
        if not behind:
            return ""
        oldest = max(behind, key=lambda each: each.age_seconds)
        others = f" and {len(behind) - 1} more kinds" if len(behind) > 1 else ""
        age = f"last synced with the API server {oldest.age_seconds:.0f} s ago"
        return f"{oldest.resource.plural}{others} are out of date ({age}): {oldest.problem}"
