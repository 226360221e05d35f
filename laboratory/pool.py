"""Keeps a local cluster running between test modules, because starting one takes seconds."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import count

from cilia.cli.localcluster.cluster import STARTUP_SECONDS
from cilia.cli.localcluster.health import NotHealthy, wait_until_healthy, wait_until_routable
from cilia.cli.localcluster.procfs import is_running
from cilia.cli.localcluster.state import load_state
from laboratory.cluster import CLOUD_LABELS, LocalCluster
from laboratory.faults.firewalls import USUAL, set_firewall
from laboratory.policies import Policies


@dataclass(frozen=True, slots=True)
class Configuration:
    """A cluster's settings. Test modules with equal settings can share a cluster."""

    nodes: int = 3
    replicas: int = 1
    external_host: bool = False
    routing: str = "overlay"
    flows: int = 0
    """Capacity of each IP family's conntrack map; 0 derives it from the machine's memory."""
    sweep_seconds: int = 30
    """Interval of conntrack garbage collection."""
    secure: bool = False
    """True: processes talk by mutual TLS."""
    agent_settings: tuple[tuple[str, str], ...] = ()
    """Further flags of the agents, without their dashes, and values."""
    policy_settings: tuple[tuple[str, str], ...] = ()
    """Flags of the policy component."""
    loadbalancer_settings: tuple[tuple[str, str], ...] = ()
    firewall: str = USUAL
    """The nodes' nftables rules."""


def in_both_modes(configuration: Configuration) -> dict[str, Configuration]:
    """Return a configuration once for each routing mode, by the mode's name."""
    return {routing: replace(configuration, routing=routing) for routing in ("overlay", "native")}


class ClusterPool:
    """Keeps only the most recently used cluster, because an idle one costs more than a restart."""

    def __init__(self, start: Callable[[str, Configuration], LocalCluster] | None = None) -> None:
        self._start_cluster = start or start_cluster
        self._numbers = count(1)
        self._running: dict[Configuration, LocalCluster] = {}

    @contextmanager
    def lend(self, configuration: Configuration, *, alters_cluster: bool = False) -> Iterator[LocalCluster]:
        """Have a cluster without pods and policies for the block.

        Args:
            alters_cluster: The block changes more than :func:`reset` undoes, so the cluster is
                destroyed afterwards.
        """
        cluster = self._running.pop(configuration, None) or self._start(configuration)
        self._running[configuration] = cluster
        try:
            yield cluster
            fit = not alters_cluster and reset(cluster)
        except BaseException:
            fit = False
            raise
        finally:
            if not fit:
                self._running.pop(configuration).down()

    def close(self) -> None:
        """End all clusters."""
        while self._running:
            self._running.popitem()[1].down()

    def _start(self, configuration: Configuration) -> LocalCluster:
        self.close()
        return self._start_cluster(f"test{next(self._numbers)}-{os.getpid()}", configuration)


def start_cluster(name: str, configuration: Configuration) -> LocalCluster:
    """Start a cluster whose components are forked, which saves their import time."""
    cluster = LocalCluster.up(
        name,
        nodes=configuration.nodes,
        replicas=configuration.replicas,
        external_host=configuration.external_host,
        secure=configuration.secure,
        agent_settings={
            "routing": configuration.routing,
            "labels": CLOUD_LABELS,
            "maps-conntrack": str(configuration.flows),
            "conntrack-sweep-seconds": str(configuration.sweep_seconds),
            "health-period-seconds": "0",  # tests count packets, and reuse a cluster right after a fault
            **dict(configuration.agent_settings),
        },
        service_settings={
            "policy": dict(configuration.policy_settings),
            "loadbalancer": dict(configuration.loadbalancer_settings),
        },
        forks=True,
    )
    try:
        for node in cluster.state.nodes:
            set_firewall(cluster.layout.namespace(node.name), configuration.firewall)
    except BaseException:
        cluster.down()
        raise
    return cluster


def clear(cluster: LocalCluster) -> None:
    """Remove a cluster's pods and policies."""
    while cluster.pods:
        cluster.pods.pop().delete()
    Policies(cluster).delete_all()


def reset(cluster: LocalCluster) -> bool:
    """Restore a cluster's original processes and clear it; return True if it can be used again."""
    cluster.state = load_state(cluster.state.name)  # a command may have restarted a process
    for name, process in cluster.state.processes.items():
        cluster.thaw(name)
        if name in cluster.reconfigured or not is_running(process):
            cluster.kill(name)
            cluster.start(name, wait=False)
    nodes = [node.name for node in cluster.state.nodes]
    try:
        wait_until_healthy(cluster.layout, cluster.state.processes, timeout_seconds=STARTUP_SECONDS)
        wait_until_routable(cluster.layout, nodes, timeout_seconds=STARTUP_SECONDS)
    except NotHealthy:
        return False
    clear(cluster)
    return Policies(cluster).cilia("endpoint", "list", "-o", "json").stdout.strip() == "[]"
