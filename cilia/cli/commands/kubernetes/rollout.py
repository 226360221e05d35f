"""Waits until Cilia's workloads are rolled out, and reports where a rollout has stopped."""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from cilia.cli.commands.kubernetes.diagnosis import describe_unready
from cilia.cli.commands.kubernetes.pods import find_pods
from cilia.cli.commands.kubernetes.programs import Deadline, ProgramFailed, Programs
from cilia.cli.commands.kubernetes.servers import read_servers
from cilia.cli.commands.kubernetes.workloads import describe_unfinished, find_workloads
from cilia.cli.commands.output import inform
from cilia.runtime.errors import Failure

REPORT_SECONDS: Final = 60.0
"""Time without progress after which a waiting command prints the reasons."""


class RolloutStopped(Failure):
    """Some pods were not updated and ready in time."""

    def __init__(self, reasons: str) -> None:
        super().__init__(f"the rollout has not finished in time:{reasons}")


def is_control_plane(component: str) -> bool:
    """Return True if the pod network needs the component, and it does not run on every node."""
    return component not in ("agent", "bgp", "dns", "history", "proxy")


def is_awaited(component: str) -> bool:
    """Return True if ``--wait`` covers the component. The user updates the BGP speakers."""
    return component != "bgp"


def _find_unfinished(programs: Programs, is_wanted: Callable[[str], bool]) -> dict[str, str]:
    """Return the state of each wanted component that is not rolled out."""
    workloads, servers = find_workloads(programs), read_servers(programs)
    states = {each.component: describe_unfinished(each, servers) for each in workloads if is_wanted(each.component)}
    return {component: state for component, state in states.items() if state}


def _explain_unfinished(programs: Programs, unfinished: Mapping[str, str]) -> str:
    """Return indented lines with each component's state, and its pods that are not ready."""
    lines = []
    for component, state in unfinished.items():
        lines.append(f"\n  cilia-{component}: {state}")
        with suppress(ProgramFailed):
            pods = find_pods(programs.with_timeout(), component)
            lines += (f"\n    {line}" for line in describe_unready(programs.with_timeout(), pods))
    return "".join(lines)


def wait_for_rollout(programs: Programs, is_wanted: Callable[[str], bool], deadline: Deadline) -> None:
    """Wait until all wanted components are rolled out at the same time.

    Raises:
        RolloutStopped: The deadline has passed.
        ProgramFailed: The API server was unavailable at the deadline.
    """
    previous: dict[str, str] = {}
    since = time.monotonic()
    for is_last in deadline.attempts():
        try:
            unfinished = _find_unfinished(programs, is_wanted)
        except ProgramFailed:
            if is_last:
                raise
            continue
        if not unfinished:
            return
        if unfinished != previous:
            previous, since = unfinished, time.monotonic()
        elif time.monotonic() - since > REPORT_SECONDS and not is_last:
            inform(f"still waiting for:{_explain_unfinished(programs, unfinished)}")
            since = time.monotonic()
    raise RolloutStopped(_explain_unfinished(programs, previous))
