"""Checks a local cluster's processes directly, because a process without NATS cannot report."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from cilia.cli.localcluster.procfs import is_running
from cilia.cli.localcluster.state import ClusterState
from cilia.client.status.report import Check, Level
from cilia.client.status.responses import StatusResponses
from cilia.runtime.errors import Unavailable


def check_processes(state: ClusterState, responses: StatusResponses | None) -> Iterator[Check]:
    """Yield a warning for each process that has exited, or is unhealthy and silent on the bus."""
    running = [name for name, process in state.processes.items() if is_running(process)]
    for name in state.processes:
        if name not in running:
            yield Check("process", Level.WARNING, f"{name} has exited; run 'cilia cluster restart {name}'")
    if silent := [name for name in running if responses and _is_silent(name, responses)]:
        from cilia.cli.localcluster.health import find_problem  # a healthy cluster does not load it

        with ThreadPoolExecutor(len(silent)) as threads:
            problems = threads.map(lambda name: find_problem(state.layout, name, state.processes[name]), silent)
        for name, problem in zip(silent, problems, strict=True):
            if problem:
                yield Check("process", Level.WARNING, f"{name} is running, but unhealthy: {problem}")


def _is_silent(process: str, responses: StatusResponses) -> bool:
    kind, _, name = process.partition("/")
    if kind == "agent":  # an agent that has never connected is not listed
        return all(isinstance(each, Unavailable) for node, each in responses.agents.items() if node == name)
    ending = name.removeprefix("control-plane")  # that process runs the replicas with its number
    replicas = (each.replica for some in responses.replicas.values() for each in some)
    return kind == "service" and not any(each.endswith(ending) for each in replicas)
