"""Counting by the subjects and by their complement gives the same numbers of endpoints."""

from itertools import combinations

from cilia.runtime.concurrency.time_slice import run_sync
from services.policy.realisation.placement import endpoint_counter
from tests.unit.policy.places import Places


def test_endpoints_are_counted_exactly_for_every_set_of_subjects():
    counts = {1: {"a": 1, "b": 2}, 2: {"a": 4}, 3: {"b": 8}, 4: {"a": 16, "b": 32}}
    for subjects in (set(each) for size in range(6) for each in combinations(range(1, 6), size)):
        count_on = run_sync(endpoint_counter(Places(counts), subjects))
        for node in "abc":
            assert count_on(node) == sum(counts.get(each, {}).get(node, 0) for each in subjects)
