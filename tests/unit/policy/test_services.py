"""Tests that resolved policy follows Service changes incrementally, also during dry runs."""

from random import Random

import pytest

from cilia.contracts.ids import Identity
from cilia.contracts.service_parts import ServicePart
from cilia.contracts.tables import PolicyEntry, SubjectKey
from cilia.model.policy.engine.events import ServiceChanged
from cilia.model.policy.stored.identity_endpoints import EndpointEvent
from services.policy.resolution.events import PolicyEvent
from services.policy.resolution.resolver import EngineResolver
from services.policy.resolution.services import page_of
from tests.unit.model.policy.services import (
    ANYBODY,
    KEY,
    by_labels,
    by_name,
    row_of,
    service,
    slice_of,
    written,
)
from tests.unit.policy.changes_of import endpoint, identity, new_resolver, outside

CLIENT = Identity(300)
IDENTITIES = (identity(300, "k8s:app=client"), identity(301, "k8s:app=db"), outside(1, "192.0.2.1/32"))
RULES = (ANYBODY, by_name(), by_name("other"), by_name("db", ""), by_labels("x", tier="a"), by_labels(""))
DB = service(selector={"app": "db"})
Change = PolicyEvent | ServiceChanged | EndpointEvent


def loaded(*events: Change) -> EngineResolver:
    resolver = new_resolver()
    resolver.load([*IDENTITIES, *events])
    return resolver


def rows(resolver: EngineResolver) -> dict[SubjectKey, PolicyEntry]:
    return {key: entry for shard in resolver.rows.values() for key, entry in shard.items()}


def some_policy(random: Random) -> PolicyEvent:
    return PolicyEvent(KEY, row_of(random.choice(RULES), random.choice((None, None, None, *RULES[1:]))))


def some_change(random: Random) -> Change:
    name = random.choice(("db", "other"))
    addresses = random.sample(("192.0.2.1", "10.0.0.1", "10.0.0.2", "10.0.0.3"), random.randrange(4))
    selector = random.choice(({}, {}, {"app": "db"}, {"app": "client"}))
    own = written(service(*addresses, name=name, selector=selector, labels={"tier": random.choice("ab")}))
    part = written(slice_of(name, *addresses, pod=random.choice(("", "pod"))))
    pod = endpoint("n1", random.randint(1, 3), 301)
    puts: list[Change] = [own, part, pod, some_policy(random)]
    removals: list[Change] = [
        ServiceChanged(own.key, None),
        ServiceChanged(part.key, None),
        EndpointEvent(pod.key, None),
        PolicyEvent(KEY, None),
    ]
    return random.choice(puts * 4 + removals)


@pytest.mark.parametrize("seed", range(4))
def test_incremental_toservices_policy_updates_match_full_recomputation(seed: int) -> None:
    random, resolver, state = Random(seed), loaded(), dict[object, Change]()
    told, seen = rows(resolver), set()
    for _ in range(150):
        if random.random() < 0.3:
            resolver.dry_run_sizes({KEY: some_policy(random).row})
        changes = {each.key: each for each in (some_change(random) for _ in range(random.randint(1, 3)))}
        state.update(changes.items())
        told = {
            key: row
            for key, row in {**told, **resolver.apply_events([*changes.values()]).rows}.items()
            if row is not None
        }
        assert told == rows(loaded(*state.values()))
        seen.add(frozenset(told))
    assert len(seen) > 5


def test_service_that_no_policy_references_changes_no_policy_map_entries() -> None:
    resolver, row = loaded(written(DB)), row_of(by_name())
    resolver.dry_run_sizes({KEY: row})
    assert not resolver.apply_events([written(service("192.0.2.1", name="other")), written(DB)]).subjects
    assert resolver.apply_events([PolicyEvent(KEY, row)]).subjects == {CLIENT}
    assert (resolver.counters.trials_adopted, resolver.counters.trials_dropped) == (1, 0)


def test_toservices_rule_uses_endpoint_slice_only_while_service_exists() -> None:
    resolver = loaded(PolicyEvent(KEY, row_of(by_name())))
    assert not resolver.apply_events([written(slice_of("db", "192.0.2.1"))]).subjects
    opened = resolver.apply_events([written(service())]).rows
    assert [key.key.identity for key in opened] == [IDENTITIES[2].identity]
    assert resolver.apply_events([ServiceChanged(DB.key, None)]).rows == dict.fromkeys(opened)


def test_toservices_deny_covers_endpoint_slice_pods_outside_service_selector() -> None:
    own = written(service(selector={"statefulset.kubernetes.io/pod-name": "db-0"}))  # no identity keeps that
    resolver = loaded(own, endpoint("n1", 1, 301), PolicyEvent(KEY, row_of(ANYBODY, by_name())))
    closed = resolver.apply_events([written(slice_of("db", "10.0.0.1", pod="db-0"))]).rows
    assert [key.key.identity for key in closed] == [301]


def test_policy_map_usage_estimate_counts_static_backends_without_identity() -> None:
    resolver = loaded(written(service("192.0.2.7", "192.0.2.8")), PolicyEvent(KEY, row_of([{}])))
    sizes = resolver.dry_run_sizes({KEY: row_of(by_name())})
    assert sizes.after[CLIENT] - sizes.before[CLIENT] == 2


def test_service_list_pagination_puts_oversized_object_on_its_own_page() -> None:
    parts = {key: ServicePart("x" * size) for key, size in (("c", 1), ("b", 300_000), ("d", 1), ("a", 1))}
    assert [[*page_of(parts, after).parts] for after in ("", "a", "b", "d")] == [["a"], ["b"], ["c", "d"], []]
