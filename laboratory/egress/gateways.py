"""Waits for a local cluster's egress gateways, and times their fail-over."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from cilia.contracts.egress import AskEgress, EgressStatus
from laboratory.balancing.clients import Target, ask
from laboratory.wait import NotInTime, block_until

ATTEMPT_SECONDS: Final = 0.05
SETTLE_SECONDS: Final = 30.0


def wait_for_gateways(cluster: LocalCluster, *gateways: str, node: str = "node1") -> None:
    """Wait until exactly these gateways respond to a node, and it prefers the first one."""

    def read(name: str) -> EgressStatus:
        return cluster.agent_call(name, "egress", AskEgress(), EgressStatus)

    def is_settled() -> bool:
        used = read(node).used.values()
        responding = {name for each in used for name in each.responding}
        return responding == set(gateways) and all(each.gateway == next(iter(gateways), "") for each in used)

    try:
        block_until(is_settled, seconds=SETTLE_SECONDS, poll_seconds=0.1)
    except NotInTime as error:
        for name in (node, *gateways):
            error.add_note(f"{name}: {read(name)}")
        raise


def time_of_first_answer(client: Machine, target: Target) -> float:
    """Open new flows until one gets an answer, and return the monotonic time."""

    def is_answered() -> bool:
        try:
            return bool(ask(client, target, seconds=ATTEMPT_SECONDS))
        except OSError:
            return False

    block_until(is_answered, seconds=SETTLE_SECONDS, poll_seconds=0.005)
    return time.monotonic()


@contextmanager
def control_plane_stopped(cluster: LocalCluster) -> Iterator[None]:
    """Suspend NATS, etcd and all components during the block, and wait until they recover."""
    with ExitStack() as stack:
        for name in cluster.state.processes:
            if not name.startswith("agent/"):
                cluster.freeze(name)
                stack.callback(cluster.thaw, name)
        yield
    block_until(lambda: not any(cluster.problems().values()), poll_seconds=0.2)
