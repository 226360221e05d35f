"""Tests the adapter that presents a Cilia table as a store with the latest row of each key."""

from typing import cast

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.bus import Bus
from cilia.contracts.tables import Table
from cilia.table.shard import Change
from services.kubernetes.tables import TableStore
from tests.fakes.clock import in_fake_time

ROWS = st.tuples(st.sampled_from(["", "web", "db"]), st.integers())
TABLE = Table[int, tuple[str, int]]("test", "test", int, tuple[str, int], str)


@settings(max_examples=50)
@given(st.lists(st.tuples(st.integers(0, 3), st.none() | ROWS)))
@in_fake_time
async def test_informer_style_cache_of_state_table_has_latest_value_of_each_key(
    history: list[tuple[int, tuple[str, int] | None]],
) -> None:
    store, model = TableStore(cast(Bus, None), TABLE, lambda _, row: row[0]), dict[int, tuple[str, int]]()
    for key, row in history:
        model.pop(key, None)
        model |= {key: row} if row else {}
        await store.apply_changes([Change("all", 1, {key: row} if row else {}, frozenset(() if row else (key,)))])
        assert store.objects == {each[0]: each for each in model.values() if each[0]}
