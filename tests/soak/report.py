"""Formats the figures of a soak. No I/O."""

from collections import Counter

from tests.soak.growth import Unit
from tests.soak.oracle import Result


def _table(*rows):
    widths = [max(len(str(cell)) for cell in column) for column in zip(*rows, strict=True)]
    lines = (
        "  ".join(
            [f"{row[0]:<{widths[0]}}", *(f"{cell!s:>{width}}" for cell, width in zip(row[1:], widths[1:], strict=True))]
        )
        for row in rows
    )
    return "\n".join(lines) + "\n"


def requests_table(results):
    rows = [*sorted(results.items()), ("all", sum(results.values(), Counter()))]
    return _table(
        ("path", "requests", *Result), *((path, its.total(), *(its[each] for each in Result)) for path, its in rows)
    )


def rounds_table(played):
    """Count each fault and change in each form, from counts by fault, change and form."""
    counts = Counter()
    for (fault, change, is_shared), number in played.items():
        counts.update({(f"fault: {fault}", is_shared): number, (f"change: {change}", is_shared): number})
    names = sorted({name for name, _ in counts})
    return _table(
        ("rounds", "shared form", "flat form"), *((each, counts[each, True], counts[each, False]) for each in names)
    )


def growth_table(first, last, growth):
    """Sum each unit. The last columns cover the gauges with a series that is long enough."""
    rows = []
    for unit in Unit:
        gauges = [each for each in last if each.unit is unit]
        levels = {each: found for each in gauges if (found := growth.levels(each))}
        sums = [sum(each.value for gauge, each in sample.items() if gauge.unit is unit) for sample in (first, last)]
        steepest = max(levels, key=lambda each: levels[each].last - levels[each].middle, default=None)
        rise = "{}: {:g} to {:g}".format(steepest.owner, *levels[steepest]) if steepest else "too short to tell"
        rows.append((unit, *sums, f"{len(levels)} of {len(gauges)}", rise))
    return _table(("growth", "first", "last", "judged", "largest rise from the second to the last third"), *rows)
