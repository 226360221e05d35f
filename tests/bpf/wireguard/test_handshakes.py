"""The agent recovers from crossed handshakes between real WireGuard devices."""

import socket
import subprocess
from contextlib import ExitStack

import pytest

from cilia.contracts.encryption import DEVICES, Phase, Plan, Step
from cilia.contracts.tables import Node, WireguardKey
from laboratory.wait import block_until
from services.agent.features.encryption.desired import Members
from services.agent.features.encryption.devices import WireguardDevices

PLAN, RELAY_PORT, MTU_BYTES = Plan(step=Step(Phase.STRICT)), 4000, 1420


class Agent:
    """Runs the passes of one host's agent."""

    def __init__(self, host):
        self.host, self.devices = host, WireguardDevices(host.driver, has_ipv6=False)
        with host.entered():
            self.devices.ensure(0, PLAN.port, MTU_BYTES)
        self.key = self.devices.keys[0].public_key

    def reconcile(self, *rows):
        with self.host.entered():
            self.devices.ensure(0, PLAN.port, MTU_BYTES)
            self.devices.write_peers(0, PLAN, Members(rows))
            return self.host.driver.read(DEVICES[0])

    def row(self, port=PLAN.port):
        return Node(f"node{self.host.number}", self.host.address, wireguard=(WireguardKey(0, self.key, port),))


@pytest.mark.parametrize("has_new_key", [False, True])
def test_agent_restarts_crossed_wireguard_handshake_whichever_end_has_the_new_key(hosts, has_new_key):
    """A relay delivers both initiations only after both were sent.

    It forwards nothing else, so WireGuard's own retries cannot make the test pass.
    """
    lower, higher = sorted(map(Agent, hosts), key=lambda agent: agent.key)
    if not has_new_key:
        lower.reconcile()
    with ExitStack() as stack:
        relays = {}
        for agent in (lower, higher):
            with agent.host.entered():
                relays[agent] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            relays[agent].bind((agent.host.address, RELAY_PORT))
            relays[agent].settimeout(60)
        for agent, other in ((higher, lower), (lower, higher)):
            agent.reconcile(other.row(RELAY_PORT))
            with agent.host.entered():
                agent.host.driver.start_handshakes(DEVICES[0], [other.key])
        initiations = {agent: relay.recv(2000) for agent, relay in relays.items()}
        for agent, other in ((lower, higher), (higher, lower)):
            relays[other].sendto(initiations[agent], (agent.host.address, PLAN.port))
        block_until(lambda: lower.reconcile(higher.row()).handshakes)
    for agent, other in ((lower, higher), (higher, lower)):
        agent.host.ip("rule add ipproto icmp table 100", f"route add {other.host.address} dev {DEVICES[0]} table 100")
    with higher.host.entered():
        subprocess.run(["ping", "-qc1", "-w30", "-I", higher.host.address, lower.host.address], check=True)
        assert higher.host.driver.read(DEVICES[0]).received_bytes[lower.key] > 2 * 148 + 32


def test_replaced_wireguard_key_resets_the_handshakes_of_its_peers(hosts):
    lower, higher = sorted(map(Agent, hosts), key=lambda agent: agent.key)
    higher.reconcile(lower.row())
    lower.reconcile()
    block_until(lambda: lower.reconcile(higher.row()).handshakes)
    with lower.host.entered():
        lower.devices.ensure(0, PLAN.port, MTU_BYTES, replaces_key=True)
    device = lower.reconcile(higher.row())
    assert (device.handshakes, device.received_bytes) == ({}, {higher.key: 0})
