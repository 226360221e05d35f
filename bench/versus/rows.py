"""Alternates a measurement between the sides, and turns the samples into the figures of a row."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from msgspec.structs import replace

from bench.report import Figure, summarize
from bench.versus.scene import Scene
from laboratory.rounds import Rounds, ratios

S = TypeVar("S")


@dataclass(frozen=True, slots=True)
class Comparison:
    """The scenes of both sides."""

    scenes: Sequence[Scene]
    is_quick: bool
    turns: Rounds = field(default_factory=Rounds)

    def alternate(self, what: str, measure: Callable[[Scene], S], rounds: int) -> dict[str, list[S]]:
        """Return each side's samples. The side that goes first changes with every round."""
        subjects = {scene.side.name: partial(measure, scene) for scene in self.scenes}
        return self.turns.take(what, subjects, max(rounds // 5, 1) if self.is_quick else rounds)


def row(name: str, unit: str, samples: Mapping[str, Sequence[float]]) -> Iterator[Figure]:
    """Yield both sides' values, and their ratio, which is above 1 if Cilia is ahead.

    More is better for rates, whose unit ends in ``/s``. Less is better for all other units.
    """
    suffix = {"1/s": "per_s", "Gbit/s": "gbit_per_s"}.get(unit, unit)
    for side, values in samples.items():
        yield summarize(f"versus.{name}.{side}.{suffix}", unit, values)
    ours, theirs = samples["cilia"], samples["cilium"]
    each = ratios(ours, theirs) if unit.endswith("/s") else ratios(theirs, ours)
    ratio = summarize(f"versus.{name}.ratio", "ratio", each)
    yield replace(ratio, note=f"Cilia is ahead in {sum(value > 1 for value in each)} of {len(each)}")
