"""Checks that the compared nodes filter as intended, and lists the programs attached to them."""

import socket
from itertools import product
from typing import Final

from bench.host_policy.rules import UNLISTED_ADDRESS
from bench.traffic import PORT
from cilia.cli.localcluster.external_host import PREFIX
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import ip
from cilia.kernel.datapath.attachments import attached_programs, program_name
from cilia.kernel.datapath.links import AttachType
from cilia.runtime.net.netns import inside
from cilia.runtime.netlink.tc import Side, TrafficControl

PASS_SECONDS, DROP_SECONDS = 5.0, 0.1
HOST_PROGRAMS: Final = ("host_ingress", "host_egress", "host_port")


def check_verdicts(node: Machine, world: Machine, *, has_firewall: bool) -> None:
    """Connect in both directions, with an allowed and another address and port.

    Raises:
        RuntimeError: A connection has the wrong verdict.
    """
    ip(f"-n {world.network}", [f"address replace {UNLISTED_ADDRESS}/{PREFIX} dev eth0"])
    unlisted = Machine(name=world.name, ipv4=str(UNLISTED_ADDRESS), network=world.network)
    for peer, port in product((world, unlisted), (PORT, PORT + 1)):
        is_allowed = not has_firewall or (peer is world and port == PORT)
        for client, server in ((peer, node), (node, peer)):
            if _connects(client, server, port, PASS_SECONDS if is_allowed else DROP_SECONDS) != is_allowed:
                verb = "allow" if is_allowed else "deny"
                raise RuntimeError(f"{node.name} does not {verb} {client.ipv4} to {server.ipv4} port {port}")


def _connects(client: Machine, server: Machine, port: int, seconds: float) -> bool:
    with server.listen(port), client.open_socket(socket.SOCK_STREAM, to=server.ipv4) as opened:
        opened.settimeout(seconds)
        opened.bind((client.ipv4, 0))
        return opened.connect_ex((server.ipv4, port)) == 0


def count_host_programs(node: Machine) -> int:
    """Count the host firewall's programs that the kernel lists on a node's devices."""
    ids = []
    with inside(netns_path(node.network)), TrafficControl() as control:
        for ifindex, _ in socket.if_nameindex():
            for hook in (AttachType.TCX_INGRESS, AttachType.TCX_EGRESS):
                ids += attached_programs(ifindex, hook)
            ids += [each.program_id for side in Side for each in control.list_filters(ifindex, side)]
    return sum(program_name(each) in HOST_PROGRAMS for each in ids if each)
