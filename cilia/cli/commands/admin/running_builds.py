"""Finds out which versions of Cilia a cluster runs, for ``cilia version``.

It sends one request per component. No agent is contacted, because the agents' heartbeats report
their versions to the ipam component.
"""

import argparse
import asyncio
import signal
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import Final, NamedTuple, NoReturn

from cilia.cli.commands.kubernetes.choice import KUBERNETES, cluster_named, is_only_kubernetes
from cilia.cli.commands.session import open_session
from cilia.cli.localcluster.discovery import cluster_names
from cilia.client.session import Session
from cilia.contracts.builds import BuildGroup, group_by_build
from cilia.contracts.messages import Empty
from cilia.contracts.principals import OPTIONAL, SERVICES
from cilia.contracts.replicas import REPLICA_STATUS, ReplicaStatus
from cilia.runtime.errors import Failure, NoResponders, Refused, Unavailable

CONNECT_SECONDS: Final = 5.0
RESPONSE_SECONDS: Final = 3.0


class RunningBuilds(NamedTuple):
    """The builds of each component that responded, and the reasons why others did not."""

    components: dict[str, tuple[BuildGroup, ...]]
    problems: tuple[str, ...]


def collect_builds(arguments: argparse.Namespace) -> RunningBuilds:
    """Return the builds in the cluster that ``cilia status`` would show, if there is one."""
    try:
        if is_only_kubernetes(arguments):
            arguments.cluster = KUBERNETES
        if not (arguments.nats or cluster_named(arguments) or cluster_names()):
            return RunningBuilds({}, ())
        return asyncio.run(_connect_and_request(arguments))
    except (Failure, OSError) as error:
        return RunningBuilds({}, (f"failed to get the cluster's versions: {error}",))


async def _connect_and_request(arguments: argparse.Namespace) -> RunningBuilds:
    async with AsyncExitStack() as stack:
        with _interrupt_after(CONNECT_SECONDS):
            session = await stack.enter_async_context(open_session(arguments))
        return await request_builds(session)


@contextmanager
def _interrupt_after(seconds: float) -> Iterator[None]:
    """Limit the block by a signal. asyncio's timeouts do not work while kubectl blocks the loop."""

    def interrupt(*_: object) -> NoReturn:
        raise Unavailable("the cluster", f"no connection within {seconds:g} s")

    handler = signal.signal(signal.SIGALRM, interrupt)
    timer = signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, *timer)
        signal.signal(signal.SIGALRM, handler)


async def request_builds(session: Session) -> RunningBuilds:
    """Request the status of all components concurrently, and group their builds."""
    problems: list[str] = []

    async def request(name: str) -> tuple[str, list[ReplicaStatus]]:
        try:
            return name, await session.call_replicas(REPLICA_STATUS.of(name), Empty(), timeout=RESPONSE_SECONDS)
        except (Unavailable, Refused) as error:
            if name in SERVICES or not isinstance(error, NoResponders):
                problems.append(f"the version of {name} is unknown: {error}")
            return name, []

    replicas = dict(await asyncio.gather(*(request(str(name)) for name in (*SERVICES, *OPTIONAL))))
    groups = {name: group_by_build({each.replica: each.build for each in found}) for name, found in replicas.items()}
    groups["agent"] = next((each.agents for each in replicas["ipam"] if each.agents), ())
    return RunningBuilds({name: found for name, found in sorted(groups.items()) if found}, tuple(sorted(problems)))
