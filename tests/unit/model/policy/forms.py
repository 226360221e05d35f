"""Runs the engine in both forms, and checks that the layers combine into the flat rows."""

from collections.abc import Iterable

from msgspec import msgpack

from cilia.contracts.ids import Identity
from cilia.contracts.shared_rules import SHARED_RULES
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.policy.engine.combination import OwnRules, SharedRules
from cilia.model.policy.engine.differences import Difference
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import Event
from cilia.model.policy.engine.options import Options

State = dict[Identity, dict[PolicyKey, PolicyEntry]]


def published(engine: Engine) -> State:
    """Return the rows of all shards that have some."""
    return {shard: rows for shard in engine.shards if (rows := engine.rows(shard))}


class BothForms(Engine):
    """A flat engine that compares itself with a reader of the shared form after every batch."""

    def __init__(self, options: Options | None = None) -> None:
        super().__init__(options)
        self.twin = Engine(options, shared=True)
        self._received: State = {}
        self._rules: SharedRules | None = None

    def apply(self, events: Iterable[Event]) -> dict[Identity, Difference]:
        batch = list(events)
        flat, layered = super().apply(batch), self.twin.apply(batch)
        for shard, difference in layered.items():
            rows = self._received.setdefault(shard, {})
            for key in difference.removes:
                del rows[key]
            sent = msgpack.encode([*difference.upserts.items()])
            rows.update(msgpack.decode(sent, type=list[tuple[PolicyKey, PolicyEntry]]))
        assert {shard: rows for shard, rows in self._received.items() if rows} == published(self.twin)
        assert self.twin.subjects == self.subjects
        old, self._rules = self._rules, SharedRules(self._received[SHARED_RULES])
        for subject in self.subjects:
            own = OwnRules(self._received.get(subject, {}))
            assert self._rules.combine(own) == self.map_state(subject)
            self._check_queries(subject)
            if old and subject in flat and subject not in layered:
                assert self._rules.affects(own, since=old)
                assert subject in self.twin.shared_subjects_changed
        for first, others in self.twin.distinct_by_names(self.subjects).items():
            assert {*map(self.names_of, others)} == {self.twin.names_of(first)}
        return flat

    def _check_queries(self, subject: Identity) -> None:
        twin = self.twin
        assert twin.map_state(subject) == self.map_state(subject)
        assert self.size(subject) == twin.size(subject) <= twin.size_bound(subject) <= twin.max_size_bound()
        assert twin.listeners_of(subject) == self.listeners_of(subject)
        for number in self.shared_sets_of(subject):
            assert number in twin.shared_sets_of(subject)
            assert self._received[number] == self.map_state(number)
