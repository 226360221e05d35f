"""Drives a chaos run: starts a cluster with traffic, then runs rounds of faults and changes."""

import asyncio
import json
import signal
import sys
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from typing import Final

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.processes import SERVICES
from cilia.cli.localcluster.traffic import PacketCounts, steady_udp
from laboratory.cluster import LocalCluster
from laboratory.egress.manifests import ENABLED
from laboratory.encryption import encrypt
from laboratory.faults.disks import Disk
from laboratory.policies import Policies
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import block_until
from tests.chaos import etcd
from tests.chaos.changes import Changes, Pursuit
from tests.chaos.egress import NewPods
from tests.chaos.encryption import checking_encryption, request_rotations
from tests.chaos.faults import Faults
from tests.chaos.journal import Journal, Violation
from tests.chaos.keeper import Keeper
from tests.chaos.policies import NAMESPACE, policy_text
from tests.chaos.schedule import Act, Fault, Place, PodChange, PolicyChange, Shape
from tests.chaos.settlement import Settlement
from tests.chaos.traffic import ONE_WAY_ARRIVED, PORT, Traffic
from tests.chaos.world import STEADY_GROUP, WATCHED, Client, Role, Rule, World

SHAPE: Final = Shape(nodes=("node1", "node2", "node3"), replicas=2, groups=4, slots=3)
STEADY: Final = (
    Place("node1", Role.FRIEND),
    Place("node2", Role.FRIEND),
    Place("node1", Role.FOE),
    Place("node2", Role.FOE),
)
"""Clients of the steady group; its server is on node1."""
SETTINGS: Final = {
    service: {"election-seconds": "2"} | ({"stale-seconds": "2"} if service == "ipam" else {}) for service in SERVICES
}
DISK_MEBIBYTES: Final = {"etcd": 256, f"agent/{SHAPE.nodes[-1]}": 16}
"""Disks that may be slow or full; etcd writes its log in pieces of 64 MiB."""
CILIA: Final = (sys.executable, "-m", "cilia.cli.commands.cli")
THREADS: Final = 32
"""Calls under way at once that wait for something that hangs."""
PER_SECOND: Final = 50


@contextmanager
def running_cluster(
    name: str, journal: Journal, routing: str, *, has_egress: bool = False
) -> Iterator[tuple[LocalCluster, dict[str, Disk]]]:
    """Have a cluster whose timers are short, with disks of their own where a fault needs one."""
    journal.note("starting a cluster")
    egress = ENABLED if has_egress else {}
    cluster = LocalCluster.up(
        name,
        nodes=len(SHAPE.nodes),
        replicas=SHAPE.replicas,
        external_host=has_egress,
        agent_settings={"routing": routing} | egress,
        service_settings=SETTINGS | {"loadbalancer": SETTINGS["loadbalancer"] | egress},
        forks=True,
    )
    try:
        disks = {}
        for owner, mebibytes in DISK_MEBIBYTES.items():
            node = owner.partition("/")[2]
            directory = cluster.layout.node_state(node) if node else cluster.layout.directory / "etcd"
            cluster.kill(owner)
            disks[owner] = Disk.attach(directory, mebibytes=mebibytes)
            cluster.start(owner)
        processes.start(cluster.layout, "drops", cluster.layout.hub, (*CILIA, "--cluster", name, "monitor", "--drops"))
        _watch_directory(cluster)
        yield cluster, disks
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # timeout(1) sends it twice, and this must not be cut short
        cluster.down()


def _watch_directory(cluster: LocalCluster) -> None:
    """Import the policies that never change from a directory, and keep watching it."""
    layout, directory = cluster.layout, cluster.layout.directory / "policies"
    directory.mkdir()
    for group, rule in WATCHED.items():
        (directory / f"group-{group}.json").write_text(policy_text(group, rule))
    watch = ("policy", "watch", str(directory))
    processes.start(layout, "watcher", layout.hub, (*CILIA, "--cluster", layout.name, *watch))
    block_until(
        lambda: len(json.loads(Policies(cluster).cilia("policy", "list", "-o", "json").stdout)) == len(WATCHED),
        seconds=60,
    )


def _save_first_backup(cluster: LocalCluster, *, encrypts: bool) -> None:
    """Save etcd. In an encrypted run, the backup has an outdated order to switch encryption off."""
    if encrypts:
        encrypt(cluster, "enable")
        encrypt(cluster, "disable")
    etcd.save(cluster, etcd.first_backup(cluster))
    if encrypts:
        encrypt(cluster, "enable")


class Driver:
    """Driver of one run."""

    def __init__(
        self,
        cluster: LocalCluster,
        disks: dict[str, Disk],
        journal: Journal,
        *,
        encrypts: bool = False,
        new_pods: NewPods | None = None,
    ) -> None:
        servers = {
            group: cluster.pod(SHAPE.server_node(group), NAMESPACE, f"server-{group}", {"server": f"group-{group}"})
            for group in range(SHAPE.groups)
        }
        _save_first_backup(cluster, encrypts=encrypts)
        clients = tuple(
            Client(group, slot)
            for group in range(SHAPE.groups)
            for slot in range(len(STEADY) if group == STEADY_GROUP else SHAPE.slots)
        )
        self.cluster = cluster
        self.encrypts = encrypts
        self.new_pods = new_pods
        self.journal = journal
        self.world = World(servers, clients)
        self.traffic = Traffic(self.world)
        self.keeper = Keeper(cluster, journal)
        self.faults = Faults(cluster, self.world, self.keeper, disks, journal)
        changes = Changes(cluster, self.world, journal)
        self.rules = {
            group: Pursuit(partial(changes.admit, group), Rule.ALL) for group in servers if group not in WATCHED
        }
        self.places = {(each.group, each.slot): Pursuit(partial(changes.place, each), None) for each in clients}
        self.settlement = Settlement(cluster, self.world, self._is_idle)

    async def run(self, rounds: Iterable[tuple[int, Sequence[Act]]]) -> int:
        """Play rounds, each given as its number and its acts; returns how many.

        Raises:
            Violation, NotInTime: Something that must hold didn't; alone, or in a group.
        """
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS))
        pursuits = (*self.rules.values(), *self.places.values())
        one_way = [partial(self.traffic.send_one_way_for_ever, to_client=each) for each in (False, True)]
        ways = (self.traffic.connect_for_ever, self.traffic.send_for_ever, *one_way)
        tries = [way(client, family) for way in ways for client in self.world.clients for family in (0, 1)]
        async with AsyncExitStack() as stack:
            stack.callback(_hush_connections)
            await stack.enter_async_context(echoing(self.world.servers.values(), tcp=(PORT,), udp=(PORT,)))
            if self.new_pods:
                await stack.enter_async_context(echoing([self.new_pods.server], tcp=(PORT,)))
            group = await stack.enter_async_context(asyncio.TaskGroup())
            beside = [
                group.create_task(each) for each in (self.keeper.run(), *(each.run() for each in pursuits), *tries)
            ]
            self._want_steady()
            await self.settlement.settle()
            played = 0
            for number, acts in rounds:
                await self._play(number, acts)
                played += 1
            for task in beside:
                task.cancel()
        if not self.traffic.judged[ONE_WAY_ARRIVED]:
            raise Violation("no one-way datagram arrived, so a forbidden one would not have been noticed")
        return played

    def _want_steady(self) -> None:
        for slot, place in enumerate(STEADY):
            self.places[STEADY_GROUP, slot].want(place)

    def _is_idle(self) -> bool:
        return all(each.idle for each in (*self.rules.values(), *self.places.values()))

    async def _play(self, number: int, acts: Sequence[Act]) -> None:
        """Play a round, and see that it ends as if there had been no faults."""
        self.journal.note(f"round {number}")
        parted = {frozenset((act.what.target, act.what.other)) for act in acts if isinstance(act.what, Fault)}
        async with AsyncExitStack() as stack:
            tallies = {}
            for client in self.world.clients:
                if client.group != STEADY_GROUP or client.role.stored != {Role.FRIEND} or client.pod is None:
                    continue
                server = self.world.servers[STEADY_GROUP]
                if frozenset((client.node, server.node)) not in parted:
                    for address in server.addresses:
                        stream = steady_udp(client.pod, address, PORT, per_second=PER_SECOND)
                        tallies[f"{client.name} to {address}"] = await stack.enter_async_context(stream)
            if self.encrypts:
                await stack.enter_async_context(checking_encryption(self.cluster, self.journal))
            started = self.journal.seconds
            async with asyncio.TaskGroup() as faults:
                if self.encrypts:
                    faults.create_task(request_rotations(self.cluster, self.journal))
                if self.new_pods:
                    for node in SHAPE.nodes:
                        faults.create_task(self.new_pods.churn(node))
                for act in acts:
                    await asyncio.sleep(started + act.at - self.journal.seconds)
                    self.journal.note(act.what)
                    match act.what:
                        case Fault() as fault:
                            faults.create_task(self.faults.inflict(fault))
                        case PolicyChange(group, rule):
                            self.rules[group].want(rule)
                        case PodChange(group, slot, place):
                            self.places[group, slot].want(place)
            self.journal.note("healing")
            if self.new_pods:
                await self.new_pods.restore_policy(acts)
            await self.settlement.settle()
        _check_streams(tallies, started)
        if self.new_pods:
            await self.new_pods.check()
        judged = ", ".join(f"{count} {verdict}" for verdict, count in sorted(self.traffic.judged.items()))
        self.journal.note(f"all is well; judged so far: {judged}")


def _hush_connections() -> None:
    """Have nobody tell of connections that end with the loop: pods went without closing them."""
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)


def _check_streams(tallies: dict[str, PacketCounts], started: float) -> None:
    """Refuse losses of streams that nothing parted."""
    lost = [
        f"{name} lost {len(tally.missing)} of {tally.sent}, the first some {tally.missing[0] / PER_SECOND:.1f} s "
        f"after {started:.2f}: {tally.missing[:20]}"
        for name, tally in tallies.items()
        if tally.missing
    ]
    if lost:
        raise Violation("; ".join(lost))
