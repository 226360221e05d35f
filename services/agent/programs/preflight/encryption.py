"""Checks that the host can encrypt traffic: it needs WireGuard, and two UDP ports that are unused
and not blocked by its firewall.
"""

import os
from collections.abc import Iterable, Iterator
from typing import Final

from cilia.contracts.encryption import DEFAULT_PORT, DEVICES, Phase
from cilia.contracts.host_checks import HostFinding
from cilia.contracts.tables import Node
from cilia.runtime.netlink.generic import kernel_has_wireguard
from services.agent.base.config import Config
from services.agent.base.datapath.loader.encryption import read_plan
from services.agent.features.node_health.firewall_advice import advise_encrypted
from services.agent.features.wireguard.host import is_port_bound, link_exists
from services.agent.programs.preflight.firewall import Table, read_tables

CHECK: Final = "encryption"


def check_encryption(config: Config, nodes: Iterable[Node]) -> Iterator[HostFinding]:
    """Report obstacles to encryption. They are only ``skipped`` unless the cluster encrypts."""
    used_port = _find_used_port(config, nodes)
    port = used_port or DEFAULT_PORT
    obstacles = [
        *_check_implementation(config),
        *_check_ports(port),
        *_check_firewall(config, read_tables() or (), port),
    ]
    for each in obstacles:
        yield (
            each
            if used_port
            else HostFinding.skipped(CHECK, each.found, f"if you plan to enable encryption, {each.advice}")
        )
    if not obstacles:
        found = "wireguard-go is installed" if config.wireguard_go else "the kernel has WireGuard"
        yield HostFinding.ok(CHECK, f"{found}; UDP ports {port} and {port + 1} are usable")


def _find_used_port(config: Config, nodes: Iterable[Node]) -> int:
    """Return the first WireGuard port from the nodes' keys or the saved plan; 0 without either."""
    plan = read_plan(config.state_directory)
    saved = plan.port if plan.step.phase is not Phase.OFF else 0
    return next((key.port - key.slot for row in nodes for key in row.wireguard), saved)


def _check_implementation(config: Config) -> Iterator[HostFinding]:
    if not config.wireguard_go and not kernel_has_wireguard():
        yield HostFinding.problem(CHECK, "the kernel has no WireGuard", "install the kernel module wireguard")
    if config.wireguard_go and not os.access(config.wireguard_go, os.X_OK):
        found = f"wireguard_go = {config.wireguard_go!r} is not an executable file"
        yield HostFinding.problem(CHECK, found, "install wireguard-go at that path, or remove the setting wireguard_go")


def _check_ports(first: int) -> Iterator[HostFinding]:
    for port, device in enumerate(DEVICES, first):
        if is_port_bound(port) and not link_exists(device):
            advice = "free the port, or change the ipam component's setting wireguard_port"
            yield HostFinding.problem(CHECK, f"UDP port {port} is in use", advice)


def _check_firewall(config: Config, tables: Iterable[Table], first: int) -> Iterator[HostFinding]:
    """Check WireGuard's ports, and the tunnel's port on the WireGuard devices."""
    ports = first, first + 1
    for table in tables:
        if closed := [str(port) for port in ports if table.blocks_port("udp", port)]:
            found = f"{table.name} drops input by default, and no rule names UDP port {' or '.join(closed)}"
            yield HostFinding.warning(
                CHECK, found, "add a firewall rule that accepts these UDP ports from the other nodes"
            )
        if closed := [each for each in DEVICES if table.blocks_port_on(each, "udp", config.vxlan_port)]:
            found = f"{table.name} drops input by default, and no rule names UDP port {config.vxlan_port}"
            yield HostFinding.warning(CHECK, f"{found} on {' or '.join(closed)}", advise_encrypted(config.vxlan_port))
