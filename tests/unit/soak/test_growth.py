"""Tests that the soak tells a leak from noise, warm-up and a restart."""

from random import Random

from tests.soak.growth import Gauge, Growth, Reading, Unit, not_returned

MEMORY, DESCRIPTORS = Gauge(Unit.MEMORY, "agent"), Gauge(Unit.DESCRIPTORS, "agent")
ENTRIES, FLOWS = Gauge(Unit.ENTRIES, "ipcache"), Gauge(Unit.FLOWS, "conntrack")


def sampled(gauge, value_at, minutes=90, life_at=lambda _: 0):
    growth = Growth()
    for minute in range(minutes):
        growth.add(minute * 60, {gauge: Reading(value_at(minute), life_at(minute))})
    return growth


def test_steady_leak_of_memory_or_descriptors_is_reported():
    assert sampled(MEMORY, lambda minute: 80_000 + 200 * minute).problems()
    assert sampled(DESCRIPTORS, lambda minute: 30 + minute // 5).problems()


def test_warm_up_noise_and_a_late_spike_are_no_leak():
    random = Random(1)
    growth = sampled(MEMORY, lambda at: 1000 * min(at, 30) + random.randrange(2000) + 50_000 * (at == 89))
    assert growth.levels(MEMORY)
    assert not growth.problems()


def test_entries_that_follow_the_pod_churn_are_no_leak_unless_they_also_rise():
    for random in map(Random, range(20)):
        noise = [random.randrange(50, 250) for _ in range(90)]
        assert not sampled(ENTRIES, noise.__getitem__).problems()
        assert sampled(ENTRIES, [each + 10 * at for at, each in enumerate(noise)].__getitem__).problems()


def test_short_series_is_not_judged():
    assert sampled(MEMORY, lambda minute: 10_000 * minute, minutes=20).levels(MEMORY) is None


def test_restart_begins_a_new_series_in_which_a_leak_shows():
    assert sampled(MEMORY, lambda at: 80_000 + 500 * (at % 50), life_at=lambda at: at // 50).problems()


def test_one_programmed_entry_too_many_has_not_returned_but_flows_may_stay():
    first = {ENTRIES: Reading(10), FLOWS: Reading(10), DESCRIPTORS: Reading(20)}
    last = {ENTRIES: Reading(11), FLOWS: Reading(900), DESCRIPTORS: Reading(21)}
    assert not_returned(first, last) == ["ipcache had 10 entries, and has 11"]
