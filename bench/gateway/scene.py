"""Sets up one node with nginx, and with three proxies in front of it."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple, TypeVar

from bench.gateway import objects, peers
from bench.gateway.objects import ADDRESSES, NAMESPACE, PORT
from bench.gateway.user import User, connect_user
from bench.http.scene import serving
from cilia.cli.localcluster.cluster import LocalCluster, hubble_with_history
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.procfs import marked_pids
from cilia.envoy.runner_files import RUNNER_MODULE
from laboratory.programs.envoy import envoy_path
from laboratory.programs.nginx import nginx_command
from laboratory.rounds import Rounds

R = TypeVar("R")
NODE: Final = "node1"
FIRST_ROUTE: Final = "web"


class Replica(NamedTuple):
    """The PIDs of the gateway's replica, and the number of Envoy's worker threads."""

    supervisor: int
    envoy: int
    workers: int


class Scene:
    """The cluster and the proxies.

    Attributes:
        routes: Names of the gateway's routes to nginx.
        proxies: The PID of each proxy.
    """

    def __init__(self, cluster: LocalCluster, stack: ExitStack, *, is_quick: bool) -> None:
        self.cluster, self.is_quick = cluster, is_quick
        self.rounds, self.routes = Rounds(), [FIRST_ROUTE]
        self.web = self.pod("web")
        stack.enter_context(serving(self.web, nginx_command(Path(stack.enter_context(TemporaryDirectory())), [PORT])))
        self.run(self._start_gateway)
        self.replica = _find_replica(cluster)
        by_hand = peers.envoy_command(peers.edge_envoy(FIRST_ROUTE, self.web.ipv4), self.replica.workers)
        self.proxies = {
            "cilia": self.replica.envoy,
            "by_hand": stack.enter_context(serving(self.pod("envoy"), by_hand)),
            "traefik": stack.enter_context(serving(self.pod("traefik"), peers.traefik_command(self.replica.workers))),
        }
        self.run(self._expose_peers)

    def pod(self, app: str) -> Pod:
        """Create the only pod of an app."""
        return self.cluster.pod(NODE, NAMESPACE, app, {"app": app})

    def scaled(self, count: int) -> int:
        """Return a number of routes or changes, which ``--quick`` reduces."""
        return count // 10 if self.is_quick else count

    def run(self, action: Callable[[User], Awaitable[R]]) -> R:
        """Run an action on new connections, because NATS drops a client whose loop has paused."""

        async def connected() -> R:
            async with connect_user(self.cluster) as user:
                return await action(user)

        with self.cluster.entered():
            return asyncio.run(connected())

    async def _start_gateway(self, user: User) -> None:
        await user.renew_certificate()
        await user.apply(objects.pool(), objects.gateway(), *objects.site(FIRST_ROUTE))
        await user.await_status("cilia", FIRST_ROUTE)

    async def _expose_peers(self, user: User) -> None:
        await user.apply(
            objects.load_balancer("envoy", ADDRESSES["by_hand"], PORT),
            objects.load_balancer("traefik", ADDRESSES["traefik"], PORT, peers.TRAEFIK_API_PORT),
        )
        await user.await_status("by_hand", FIRST_ROUTE)
        await user.await_status("traefik", FIRST_ROUTE, 404)
        await user.configure_traefik(peers.traefik_routes(self.routes, self.web.ipv4))
        await user.await_status("traefik", FIRST_ROUTE)


def _find_replica(cluster: LocalCluster) -> Replica:
    for pid in marked_pids(cluster.layout.name):
        with suppress(FileNotFoundError, ProcessLookupError):
            if RUNNER_MODULE in Path(f"/proc/{pid}/cmdline").read_text():
                envoy = _child_of(supervisor := _child_of(pid))
                words = Path(f"/proc/{envoy}/cmdline").read_text().split("\0")
                return Replica(supervisor, envoy, int(words[words.index("--concurrency") + 1]))
    raise RuntimeError("the gateway has no replica")


def _child_of(pid: int) -> int:
    (child,) = (word for each in Path(f"/proc/{pid}/task").glob("*/children") for word in each.read_text().split())
    return int(child)


@contextmanager
def open_scene(*, is_quick: bool) -> Iterator[Scene]:
    """Start a cluster with default settings and Hubble, and wait until all proxies answer."""
    name, settings = f"bench-{os.getpid()}", {"proxy-envoy": str(envoy_path())}
    with ExitStack() as stack:
        hubble = hubble_with_history(name)
        cluster = LocalCluster.up(name, nodes=1, external_host=True, agent_settings=settings, hubble=hubble)
        stack.callback(cluster.down)
        yield Scene(cluster, stack, is_quick=is_quick)
