"""Tests the table of growth, whose last columns only a long soak fills."""

from tests.soak.growth import Reading
from tests.soak.report import growth_table
from tests.unit.soak.test_growth import MEMORY, sampled


def test_growth_table_names_the_gauge_with_the_largest_rise():
    table = growth_table({MEMORY: Reading(0)}, {MEMORY: Reading(178)}, sampled(MEMORY, lambda minute: 2 * minute))
    assert " ".join(table.splitlines()[1].split()) == "KiB of memory 0 178 1 of 1 agent: 89 to 149"
