"""Runs ``cilia encrypt`` on a local cluster, and reads the WireGuard devices' packet counters."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.encryption import DEVICES
from laboratory.command_line import cilia

COMMAND_SECONDS: Final = 150.0


class Counters(NamedTuple):
    """Packets that a device has sent and received."""

    sent: int = 0
    received: int = 0


def run_encrypt(cluster: LocalCluster, *words: str) -> "subprocess.CompletedProcess[str]":
    """Run ``cilia encrypt``, which may fail."""
    return cilia("--cluster", cluster.layout.name, "encrypt", *words, timeout_seconds=COMMAND_SECONDS)


def encrypt(cluster: LocalCluster, *words: str) -> str:
    """Run ``cilia encrypt``, which must succeed, and return its output."""
    run = run_encrypt(cluster, *words)
    assert run.returncode == 0, run.stdout + run.stderr
    return run.stdout


def device_counters(cluster: LocalCluster, node: str) -> dict[int, Counters]:
    """Return the counters of a node's WireGuard devices by interface index."""
    links = json.loads(subprocess.check_output(["ip", "-n", cluster.layout.namespace(node), "-j", "-s", "link"]))
    counted = {link["ifindex"]: link["stats64"] for link in links if link["ifname"] in DEVICES}
    return {index: Counters(each["tx"]["packets"], each["rx"]["packets"]) for index, each in counted.items()}


@contextmanager
def through_wireguard(cluster: LocalCluster, *nodes: str, packets: int = 1) -> Iterator[None]:
    """Assert that each node sends and receives at least ``packets`` by WireGuard in the block.

    Only the devices that exist at the end count.
    """
    before = {node: device_counters(cluster, node) for node in nodes}
    yield
    for node in nodes:
        pairs = [(now, before[node].get(index, Counters())) for index, now in device_counters(cluster, node).items()]
        sent = sum(now.sent - old.sent for now, old in pairs)
        received = sum(now.received - old.received for now, old in pairs)
        assert min(sent, received) >= packets, f"WireGuard on {node}: {sent} sent, {received} received of {packets}"
