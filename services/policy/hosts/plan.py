"""Decides which versions and assignments the leader writes and deletes. No I/O."""

from collections.abc import Container
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from msgspec import json, structs

from cilia.contracts.host_policy import NO_VERSION, HostAssignment
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.stored.host_versions import is_manual
from services.policy.config import Config
from services.policy.hosts.cache import HostCache
from services.policy.hosts.catalog import OPEN
from services.policy.hosts.records import Assigned, Version

MAX_EARLIER: Final = 4
"""Versions kept for an agent that does not report: the oldest and the newest, half each."""
MAX_NAMED_POLICIES: Final = 4
Writes = dict[str, bytes | None]
"""Values by etcd key, in the order in which they must be written. None deletes a key."""


@dataclass(slots=True)
class Plan:
    """The next writes, and the copies (by digest) for which the other nodes have to wait."""

    writes: Writes = field(default_factory=dict)
    missing: dict[str, PolicyObject] = field(default_factory=dict)


def next_attempt(old: Assigned | None, now_ms: int) -> int:
    """Return a new attempt. It is a time, so that it is also new after etcd has lost data."""
    return max(now_ms, old.row.attempt + 1 if old else 0)


class Planner:
    """Makes one plan from the current state of the cache."""

    def __init__(self, hosts: HostCache, config: Config, now_ms: int) -> None:
        self._hosts, self._stored, self._config, self._now_ms = hosts, hosts.stored, config, now_ms
        self._plan = Plan()
        self._numbers = {version: number for number, version in hosts.stored.versions.items()} | {OPEN: NO_VERSION}
        self._taken = set(hosts.stored.versions)
        self._confirmed = {each.confirmed for each in hosts.stored.reports.values()}
        self._manual = {each.row.wanted for each in hosts.stored.assigned.values() if each.row.needs_author}
        self._manual -= self._confirmed
        self._is_manual = cache(is_manual)

    def plan(self) -> Plan:
        """Return the plan. Records are deleted only once nothing else is left to write."""
        store = cache(self._store_version)
        for node, version in self._hosts.needed.items():
            if self._hosts.find_damaged(node):
                continue
            if (number := store(version)) is not None and not self._hosts.is_assigned(node):
                self._plan.writes[self._stored.keys.assignments + node] = json.encode(self._assign(node, number))
        if not self._plan.writes:
            self._plan.writes = dict.fromkeys(self._find_unused())
        return self._plan

    def _store_version(self, version: Version) -> Identity | None:
        if missing := [each for each in version.parts if each.digest not in self._stored.documents]:
            self._plan.missing |= {each.digest: self._hosts.catalog.document(each) for each in missing}
            return None
        if version not in self._numbers:
            number = self._numbers[version] = version.pick_number(self._taken)
            self._taken.add(number)
            self._plan.writes[f"{self._stored.keys.versions}{number}"] = json.encode(version)
        return self._numbers[version]

    def _assign(self, node: NodeName, wanted: Identity) -> Assigned:
        old, epoch = self._stored.assigned.get(node), self._hosts.epoch
        if old and old.row.wanted == wanted:
            # A confirmation from a backup was given under other circumstances than today's.
            author_confirmed = old.row.author_confirmed and old.epoch == epoch
            return Assigned(structs.replace(old.row, author_confirmed=author_confirmed), epoch, old.earlier)
        earlier: list[Identity] = []
        if old and not old.is_answered_by(self._stored.reports.get(node)):
            earlier += dict.fromkeys(filter(None, (*old.earlier, old.row.wanted)))
            del earlier[MAX_EARLIER // 2 : -MAX_EARLIER // 2]
        row = HostAssignment(
            wanted,
            next_attempt(old, self._now_ms),
            self._config.host_probation_seconds,
            self._needs_author(node, wanted),
            policies=self._hosts.needed[node].policies[:MAX_NAMED_POLICIES],
        )
        return Assigned(row, epoch, tuple(earlier))

    def _needs_author(self, node: NodeName, wanted: Identity) -> bool:
        old, report = self._stored.assigned.get(node), self._stored.reports.get(node)
        confirmed = report.confirmed if report else NO_VERSION
        if wanted in (NO_VERSION, confirmed):
            return False
        if self._stored.manual_revision:
            return True
        if old and old.row.needs_author and not old.row.author_confirmed and old.row.wanted != confirmed:
            return True  # otherwise any later change would confirm the earlier one too
        before, after = self._stored.content(confirmed) or OPEN, self._hosts.needed[node]
        if wanted in self._confirmed and node not in self._hosts.edited and set(before.parts) <= set(after.parts):
            return False  # a new node must not stay open until a user notices
        if self._config.host_confirmation == "manual" or wanted in self._manual:
            return True
        return self._changes_manual_policy(before, after)

    def _changes_manual_policy(self, old: Version, new: Version) -> bool:
        changed, documents = set(old.parts) ^ set(new.parts), self._stored.documents
        if old.audit != new.audit or any(not each.specs for each in changed):  # a CIDR group
            changed.update(new.parts)
        return any(self._is_manual(documents[each.digest].document) for each in changed if each.digest in documents)

    def _find_unused(self) -> list[str]:
        stored, keys = self._stored, self._stored.keys
        versions = {*self._hosts.needed.values(), *filter(None, map(stored.versions.get, stored.users))}
        used: dict[str, Container[object]] = {
            keys.documents: {part.digest for each in versions for part in each.parts},
            keys.versions: set(map(str, stored.users)),
            keys.assignments: self._hosts.names,
            keys.reports: self._hosts.names,
        }
        split = ((key, *key.rpartition("/")[::2]) for key in stored.values)
        unused = (key for key, folder, name in split if name not in used.get(f"{folder}/", (name,)))
        return sorted(unused, key=lambda key: key.startswith(keys.documents))
