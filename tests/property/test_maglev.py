"""Maglev's balance and disruption, and the alias method's exactness."""

from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.services import MAGLEV_SIZES
from cilia.kernel.datapath.maglev import client_hash, maglev_table
from services.agent.base.address import parse_packed
from services.agent.core.balancer.desired import RANDOM_RANGE, alias_columns

WEIGHTS = st.lists(st.integers(1, 0xFFFF), min_size=1, max_size=40)


def names(seed: int, count: int) -> list[bytes]:
    random = Random(seed)
    return sorted(random.randbytes(18) for _ in range(count))


def owners(backends: list[bytes], size: int) -> list[bytes]:
    return [backends[index] for index in maglev_table([(name, 100) for name in backends], size)]


@given(st.integers(), WEIGHTS, st.sampled_from(MAGLEV_SIZES))
@settings(max_examples=50, deadline=None)
def test_maglev_backend_exceeds_its_share_by_at_most_two_percent(seed: int, weights: list[int], size: int) -> None:
    places = Counter(maglev_table(list(zip(names(seed, len(weights)), weights, strict=True)), size))
    assert places.keys() <= set(range(len(weights)))
    for index, weight in enumerate(weights):
        share = size * weight / sum(weights)
        assert share - 7 * share**0.5 - 2 <= places[index] <= 1.02 * share + 2


@given(st.integers(), st.integers(2, 1000), st.sampled_from([16_381, 32_749]))
@settings(max_examples=50, deadline=None)
def test_maglev_backend_removal_remaps_at_most_one_percent_of_other_flows(seed: int, count: int, size: int) -> None:
    """Removing a backend moves at most 1% of the other backends' flows."""
    backends = names(seed, count)
    before = owners(backends, size)
    gone = backends.pop(seed % count)
    kept = [was == now for was, now in zip(before, owners(backends, size), strict=True) if was != gone]
    assert kept.count(False) <= len(kept) / 100


def test_unsupported_maglev_table_size_is_rejected() -> None:
    with pytest.raises(ValueError, match="1000 is not a valid Maglev table size"):
        maglev_table([(b"a", 1)], 1000)


@pytest.mark.parametrize("form", ["10.0.{}.{}", "2001:db8:{}::{}"])
def test_maglev_spreads_adjacent_clients_evenly(form: str) -> None:
    places = Counter(client_hash(parse_packed(form.format(*divmod(n, 256))), 0) % 251 for n in range(25_100))
    assert len(places) == 251
    assert 55 < min(places.values()) <= max(places.values()) < 145


@given(WEIGHTS)
def test_alias_method_selection_table_matches_backend_weights(weights: list[int]) -> None:
    draws = [RANDOM_RANGE] * len(weights)
    for index, (yields, alias) in enumerate(alias_columns(weights)):
        assert 0 <= yields < RANDOM_RANGE
        draws[index] -= yields
        draws[alias] += yields
    assert draws == pytest.approx(
        [RANDOM_RANGE * len(weights) * each / sum(weights) for each in weights], abs=len(weights)
    )
