"""In-memory storage of the fake Kubernetes API server: objects, and their history for watches."""

import uuid
from collections import defaultdict
from collections.abc import Callable
from typing import Any, NamedTuple

from cilia.contracts.kinds import Kind

Json = dict[str, Any]


class Refusal(Exception):
    """An API error, with the Status object to send to the client."""

    def __init__(self, code: int, reason: str, name: str = "") -> None:
        details = {"details": {"name": name}} if name else {}
        self.code = code
        self.status = {
            "kind": "Status",
            "status": "Failure",
            "code": code,
            "reason": reason,
            "message": reason,
            **details,
        }


class Change(NamedTuple):
    """Event of the history."""

    version: int
    plural: str
    type: str
    object: Json


def key_of(body: Json) -> str:
    """Return an object's ``namespace/name``, or its name."""
    return "/".join(filter(None, (body["metadata"].get("namespace"), body["metadata"]["name"])))


def plural_of(kind: str) -> str:
    """Return a kind's plural name, as used in URL paths."""
    return Kind(kind, "", "").plural


class Storage:
    """Objects, which are replaced and never changed.

    Args:
        changed: Called after each change.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        self.objects: defaultdict[str, dict[str, Json]] = defaultdict(dict)
        self.version = 1
        self.history: list[Change] = []
        """Each change after ``compacted``."""
        self.compacted = 1
        self._changed = changed

    def get(self, plural: str, key: str) -> Json:
        """Return an object. Raises Refusal (404)."""
        if key not in self.objects[plural]:
            raise Refusal(404, "NotFound", key.rpartition("/")[2])
        return self.objects[plural][key]

    def put(self, plural: str, body: Json) -> Json:
        """Store an object with server-side metadata. An unchanged object keeps its version."""
        key = key_of(body)
        before = self.objects[plural].get(key)
        known: Json = before["metadata"] if before else {"uid": body["metadata"].get("uid") or str(uuid.uuid4())}
        generation = known.get("generation", 0) + (before is None or _spec(before) != _spec(body))
        own = {"uid": known["uid"], "generation": generation, "resourceVersion": known.get("resourceVersion")}
        body = {**body, "metadata": {**body["metadata"], **own}}
        if body != before:
            self.objects[plural][key] = self._record(plural, "MODIFIED" if before else "ADDED", body)
        return self.objects[plural][key]

    def delete(self, plural: str, key: str) -> Json:
        """Delete an object. Raises Refusal (404)."""
        body = self.get(plural, key)
        del self.objects[plural][key]
        return self._record(plural, "DELETED", body)

    def require(self, plural: str, key: str, conditions: Json) -> Json:
        """Return an object if its uid and version match ``conditions``. Raises Refusal."""
        found = self.get(plural, key)
        if any(conditions.get(name) not in (None, "", found["metadata"][name]) for name in ("uid", "resourceVersion")):
            raise Refusal(409, "Conflict", found["metadata"]["name"])
        return found

    def since(self, version: int) -> list[Change]:
        """Return the changes after a version. Raises Refusal (410) if they were compacted."""
        if version < self.compacted:
            raise Refusal(410, "Expired")
        return self.history[version - self.compacted :]

    def compact(self) -> None:
        """Forget all history."""
        self.history, self.compacted = [], self.version

    def backup(self) -> Callable[[], None]:
        """Return a function that restores the current objects and the current version."""
        objects, version = {plural: dict(each) for plural, each in self.objects.items()}, self.version

        def restore() -> None:
            self.objects, self.version = (
                defaultdict(dict, {plural: dict(each) for plural, each in objects.items()}),
                version,
            )
            self.compact()

        return restore

    def _record(self, plural: str, kind: str, body: Json) -> Json:
        self.version += 1
        body = {**body, "metadata": {**body["metadata"], "resourceVersion": str(self.version)}}
        self.history.append(Change(self.version, plural, kind, body))
        self._changed()
        return body


def _spec(body: Json) -> Json:
    return {key: value for key, value in body.items() if key not in ("metadata", "status")}
