"""``cilia-control-plane``: runs the control-plane components on one event loop.

Most of a small component's memory is the Python interpreter and its libraries, so sharing a process
saves memory. Each component keeps its own settings, certificate, connections and leader election.
The components still communicate only through NATS.
"""

import asyncio
import logging
import os
import sys
from collections.abc import Sequence
from signal import SIGINT, SIGTERM
from typing import NoReturn

from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Family, Metrics, add_process_metrics
from cilia.runtime.errors import Failure
from cilia.runtime.process.lifecycle import Loop, run_service, stop_on_signals, supervise
from services.control_plane.runner import Runner
from services.control_plane.settings import Component, Config, read_plan

log = logging.getLogger(__name__)


async def run(config: Config, components: Sequence[Component]) -> None:
    """Run the components until a signal arrives, and wait until all of them have stopped."""
    log.info("starting %s", ", ".join(each.name for each in components))
    async with stop_on_signals(SIGTERM, SIGINT) as stop:
        runners = [Runner(each, stop) for each in components]
        metrics = CombinedMetrics(runners)
        loops: dict[str, Loop] = {
            "health": lambda: serve_health(
                config.telemetry.listen, metrics, lambda: find_problems(runners), tls=config.telemetry
            )
        }
        tasks = [asyncio.create_task(each.run(), name=each.name) for each in runners]
        for task in tasks:
            task.add_done_callback(lambda _: stop.set())
        try:
            await supervise(loops, stop=stop)
        finally:
            stop.set()
            for runner, task in zip(runners, tasks, strict=True):
                if runner.metrics is None:  # while it waits for a server, it does not watch the event
                    task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
    for result in results:
        if isinstance(result, Exception):
            raise result


def main() -> NoReturn:
    """Run the selected components as one process."""
    try:
        plan = read_plan(sys.argv[1:], os.environ)
    except Failure as failure:
        print(f"cilia-control-plane: {failure}", file=sys.stderr)
        sys.exit(failure.exit_code)
    for name in plan.component_variables:  # run_service reports the remaining ones as unused
        del os.environ[name]
    run_service("control-plane", Config, lambda config: run(config, plan.components), plan.process_flags)


# Combines the health checks and metrics of all components in ``cilia-control-plane``.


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


if __name__ == "__main__":
    main()
