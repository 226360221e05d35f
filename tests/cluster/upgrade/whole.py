"""Checks that all data stored by the latest release is intact after an upgrade under traffic.

The release's own code starts the cluster and stores the data. This tree then replaces the control
plane, and the agents node by node, without ``cilia pki init``. Last, the release's backup is
restored.
"""

import asyncio
import os
import socket
import time
from contextlib import closing
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.cluster import STARTUP_SECONDS, LocalCluster, remove
from cilia.cli.localcluster.health import wait_until_healthy
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.processes import authorize_etcd
from cilia.contracts.agent import AgentStatus
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.times import format_rfc3339
from cilia.runtime.errors import Failure
from laboratory.faults.etcd_backups import restore_snapshot
from laboratory.programs.former_tree import ROOT
from laboratory.wait import block_until
from tests.cluster.convergence import converge
from tests.cluster.test_faults import OTHER, Watched
from tests.cluster.upgrade.releases import NODES, Release, upgrade_services
from tests.cluster.upgrade.stored import (
    MARKED_PORT,
    Inventory,
    find_missing,
    read_keys,
    read_permissions,
    take_inventory,
)
from tests.cluster.upgrade.traffic import (
    POLICIES,
    SERVICES,
    Machines,
    allowed_paths,
    create_machines,
    denied_paths,
    run_traffic,
)

ALARMS: Final = (
    "Traceback",
    "somebody else changed",
    "repaired an external change",
    "failed to program Service",
    "failed to read flows",
    "failed to read ip_local_port_range",
    "the bus refuses",
    "is damaged",
    "can't be read",
    "failed to decode",
    "failed to read its export",
)
"""Log messages that an upgrade must not cause."""


class Scenario:
    """A cluster of one release, and the steps of its upgrade. Each step blocks."""

    def __init__(self, old: Release, cluster: LocalCluster) -> None:
        self.old, self.new = old, Release(ROOT, old.cluster)
        self.cluster = cluster
        self.backup = cluster.layout.directory / "backup.db"
        self.before: Inventory = {}
        self.stored_at = ""

    def store_objects(self) -> Machines:
        """Store pods, services, and policies with a history of creations and a deletion."""
        machines = create_machines(self.cluster)
        for text in (OTHER % (1, 8001), OTHER % (2, 8002), POLICIES):
            self.old.cilia("policy", "apply", "-f", "-", "--wait", text=text)
        self.old.cilia("policy", "delete", "--wait", "shop/other-2")
        self.old.cilia("service", "apply", "-f", "-", "--wait", text=SERVICES)
        with closing(machines["near"].open_socket(socket.SOCK_DGRAM)) as marked:
            marked.sendto(b"marked", (machines["web"].ipv4, MARKED_PORT))
        self.stored_at = format_rfc3339(time.time_ns())
        return machines

    def back_up(self) -> None:
        """Take the inventory once flows are recorded, and then a backup."""
        block_until(lambda: len(read_keys(self.cluster, Keys(self.old.cluster).flows)) > 1)
        self.before = take_inventory(self.cluster, self.old, self.stored_at)
        self.old.cilia("backup", "--file", str(self.backup))

    def upgrade_agent_without_bus(self, node: str) -> None:
        """Replace an agent while NATS is down, so that its programs have only the migrated maps."""
        name = f"agent/{node}"
        for process in ("nats", name):
            self.cluster.kill(process)
        self.cluster.start(name, wait=False)
        block_until(lambda: _responds(self.cluster, node))

    def start_bus(self) -> None:
        """Start NATS again, and wait for the services and the upgraded agent."""
        self.cluster.start("nats")
        names = [name for name in self.cluster.state.processes if name.startswith("service/")]
        started = {name: self.cluster.process(name) for name in (*names, f"agent/{NODES[0]}")}
        wait_until_healthy(self.cluster.layout, started, timeout_seconds=STARTUP_SECONDS)

    def check_stored(self, when: str) -> list[str]:
        """Return what this tree does not show as the release did, and keys that would expire."""
        problems = find_missing(self.before, take_inventory(self.cluster, self.new, self.stored_at, self.before))
        leaders = Keys(self.new.cluster).leaders
        leased = [key for key, record in read_keys(self.cluster).items() if record.get("lease")]
        problems += [f"{key} still has a lease" for key in leased if not key.startswith(leaders)]
        return [f"{when}: {problem}" for problem in problems]

    def use_stored(self) -> None:
        """Build on the old data: undo a deletion of a policy, and add a pod."""
        before_deletion = sorted(self.before["policy revision"], key=int)[-2]
        self.new.cilia("policy", "rollback", before_deletion, "--wait")
        self.new.cilia("policy", "get", "shop/other-2")
        self.cluster.pod("node2", "shop", "late", {"app": "monitor"})
        self.new.cilia("status", "--wait", "--timeout", "1m")

    def check_certificates(self) -> list[str]:
        """Return the permissions that only a manual ``cilia pki init`` would grant."""
        before = read_permissions(self.cluster)
        self.new.cilia("pki", "init")
        authorize_etcd(self.cluster.layout)
        self.new.cilia("pki", "status")
        added = sorted(read_permissions(self.cluster) - before)
        return [f"needs 'cilia pki init': {each}" for each in added]

    def read_alarms(self) -> list[str]:
        """Return the first alarming line of each log."""
        lines = {name: self.cluster.layout.log(name).read_text().splitlines() for name in self.cluster.state.processes}
        alarming = {name: [line for line in its if any(map(line.__contains__, ALARMS))] for name, its in lines.items()}
        return [f"{name} logged: {found[0]}" for name, found in alarming.items() if found]

    def restore(self) -> None:
        """Restore the release's backup, and wait until the later rollback of policies is undone."""
        restore_snapshot(self.cluster, self.backup)
        keys = Keys(self.new.cluster)
        services = {name.removeprefix("service/").removesuffix("-1") for name in self.cluster.state.processes}
        wanted = {keys.format_version(each) for each in services & {"ipam", "identity", "policy", "recorder"}}
        block_until(lambda: wanted <= read_keys(self.cluster, keys.all_progress).keys())
        block_until(lambda: "other-2" not in self.new.cilia("policy", "list"))
        self.new.cilia("status", "--wait", "--timeout", "1m")


def _responds(cluster: LocalCluster, node: str) -> bool:
    try:
        cluster.agent_call(node, "status", Empty(), AgentStatus)
    except Failure:
        return False
    return True


async def run_whole(tree: Path) -> list[str]:
    """Upgrade a cluster of the release in ``tree``; return what went wrong."""
    old = Release(tree, f"whole-{os.getpid()}")
    try:
        scenario = Scenario(old, old.start_cluster())
        try:
            return [f"upgrade: {problem}" for problem in await _play(scenario)]
        finally:
            scenario.cluster.down()
    finally:
        remove(Layout(old.cluster))


async def _play(scenario: Scenario) -> list[str]:
    machines, cluster, problems = scenario.store_objects(), scenario.cluster, list[str]()
    allowed = allowed_paths(machines)
    async with run_traffic(cluster, machines, allowed, denied_paths(machines)) as watched:
        await asyncio.to_thread(scenario.back_up)
        await asyncio.to_thread(upgrade_services, cluster)
        await _send_more(watched)
        await asyncio.to_thread(scenario.upgrade_agent_without_bus, NODES[0])
        await _send_more(watched)
        await asyncio.to_thread(scenario.start_bus)
        await _send_more(watched)
        await asyncio.to_thread(cluster.restart_gently, [f"agent/{NODES[1]}"], lambda _: None)
        await converge(cluster)
        problems += await asyncio.to_thread(scenario.check_stored, "after the upgrade")
        await asyncio.to_thread(scenario.use_stored)
        await converge(cluster)
        await _send_more(watched)
    problems += check_traffic(watched, "upgrade") + scenario.read_alarms()
    await asyncio.to_thread(scenario.restore)
    await converge(cluster)
    problems += await asyncio.to_thread(scenario.check_stored, "after the restore")
    return problems + await asyncio.to_thread(scenario.check_certificates)


async def _send_more(watched: Watched) -> None:
    """Let about two seconds of traffic pass on the established flows."""
    await next(iter(watched.allowed.values())).wait_for_more(100)


def check_traffic(watched: Watched, scenario: str) -> list[str]:
    """Print the totals of the traffic, and return its losses and leaks."""
    tallies = watched.allowed.values()
    print(
        f"{scenario}: {sum(each.lost for each in tallies)} of {sum(each.sent for each in tallies)} "
        f"allowed datagrams lost, {watched.leaked} of {watched.denied} denied ones passed",
        flush=True,
    )
    problems = watched.losses()
    problems += [f"{watched.leaked} denied datagrams passed"] if watched.leaked else []
    return problems + ([] if watched.is_telling() else ["too little traffic to conclude anything"])
