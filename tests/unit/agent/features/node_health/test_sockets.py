"""Tests health probes with real sockets and the agent's event loop, against a firewall."""

import asyncio
import socket
import subprocess
import time
from collections.abc import Iterator

import pytest
import uvloop

from laboratory.datapath.namespace import Namespace
from services.agent.features.node_health.paths import Probe
from services.agent.features.node_health.settings import HealthConfig
from services.agent.features.node_health.sockets import ProbeSockets
from tests.unit.agent.base.datapath.netlink.iproute import ip

PATIENT, HASTY = HealthConfig(timeout_seconds=30), HealthConfig(timeout_seconds=0.05)
PROBES = [
    Probe("node", protocol, family, address, address)
    for protocol in ("tcp", "icmp")
    for family, address in (("ipv4", "127.0.0.1"), ("ipv6", "::1"))
]
every_probe = pytest.mark.parametrize("probe", PROBES, ids=lambda probe: probe.name)


@pytest.fixture(autouse=True)
def loopback() -> Iterator[None]:
    with Namespace() as made, made.inside():
        ip("link set lo up")
        yield


def firewall(rule: str) -> None:
    table = f"table inet wall {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
    subprocess.run(("nft", table), check=True)


@every_probe
def test_node_health_probe_succeeds_without_listener_unless_firewall_drops_it(probe: Probe) -> None:
    assert uvloop.run(ProbeSockets(PATIENT).send(probe))
    firewall("drop")
    assert uvloop.run(ProbeSockets(HASTY).send(probe)) is None


def test_node_health_probe_succeeds_against_third_party_listener() -> None:
    with socket.create_server(("127.0.0.1", PATIENT.port)):
        assert uvloop.run(ProbeSockets(PATIENT).send(PROBES[0]))


def test_firewall_reject_counts_as_health_probe_failure() -> None:
    async def both() -> list[float | None]:
        return await asyncio.gather(*(ProbeSockets(PATIENT).send(probe) for probe in PROBES[:2]))

    firewall(f"tcp dport {PATIENT.port} reject")
    assert uvloop.run(both()) == [None, None]


@every_probe
def test_node_health_probe_fails_without_route(probe: Probe) -> None:
    elsewhere = {"ipv4": "192.0.2.1", "ipv6": "2001:db8::1"}[probe.family]
    assert uvloop.run(ProbeSockets(PATIENT).send(probe._replace(destination=elsewhere))) is None
    with pytest.raises(OSError, match="assign"):
        uvloop.run(ProbeSockets(PATIENT).send(probe._replace(source=elsewhere)))


@every_probe
def test_health_probe_reply_received_during_agent_stall_counts_as_success(probe: Probe) -> None:
    async def stalled() -> float | None:
        asyncio.get_running_loop().call_soon(time.sleep, 2 * HASTY.timeout_seconds)
        return await ProbeSockets(HASTY).send(probe)

    assert uvloop.run(stalled())
