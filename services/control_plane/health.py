"""Combines the health checks and metrics of all components in ``cilia-control-plane``."""

from collections.abc import Sequence

from cilia.runtime.diagnostics.metrics import Family, Metrics, add_process_metrics
from services.control_plane.runner import Runner


def find_problems(runners: Sequence[Runner]) -> str:
    """Return the problem of each unhealthy component, or an empty string."""
    return "; ".join(f"{each.name}: {problem}" for each in runners if (problem := each.find_problem()))


class CombinedMetrics(Metrics):
    """The process's metrics, and those of its running components with the label ``component``."""

    def __init__(self, runners: Sequence[Runner]) -> None:
        super().__init__()
        self._runners = runners
        add_process_metrics(self)
        self.gauges(
            "cilia_component_up",
            "1 while the component runs in this process",
            lambda: [({"component": each.name}, each.metrics is not None) for each in runners],
        )
        self.counters(
            "cilia_component_restarts_total",
            "restarts of the component after a failure",
            lambda: [({"component": each.name}, each.restarts) for each in runners],
        )

    def collect(self) -> list[Family]:
        """Read all metrics. Those of the whole process, such as its memory, appear only once."""
        families: dict[str, Family] = {}
        for runner in self._runners:
            label = {"component": runner.name}
            for each in runner.metrics.collect() if runner.metrics else ():
                family = families.setdefault(each.name, Family(each.name, each.kind, each.help, [], []))
                family.numbers.extend(({**labels, **label}, value) for labels, value in each.numbers)
                family.histograms.extend(({**labels, **label}, value) for labels, value in each.histograms)
        families |= {each.name: each for each in super().collect()}
        return sorted(families.values())
