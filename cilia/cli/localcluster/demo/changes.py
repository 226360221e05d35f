"""Demo steps that try requests, preview, apply and roll back a policy, and restart an agent."""

import asyncio
import json
import re
import socket
import time
from collections.abc import Sequence, Set
from datetime import UTC, datetime

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.demo.commands import run_command, show_command, wait_for_output
from cilia.cli.localcluster.demo.screen import Results, Style, align, print_title, say, styled
from cilia.cli.localcluster.demo.shop import ALLOWED, HTTP, REQUESTS, SCRAPE
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.traffic import PacketCounts, http_get, steady_udp
from cilia.kernel.reach.echo import UdpEcho

Request = tuple[str, str]
"""Names of a client and a server."""


def apply_policies(directory: str) -> tuple[int, str]:
    """Apply policies. Return their revision, and the time until the last node enforced them."""
    shown = " ".join(show_command(f"cilia policy apply -f {directory} --wait").split())
    revision, slowest = re.findall(r"revision (\d+) is in effect .* slowest ([0-9.]+ ms)", shown)[0]
    return int(revision), slowest


async def change_live_policy(pods: dict[str, Pod], figures: Results, before: int) -> list[str]:
    """Preview, apply and roll back a policy that allows monitoring. Return unexpected results."""
    print_title("Preview a policy that lets monitoring scrape the shop, then apply it")
    wait_for_output(f"cilia flows --drops --from {SCRAPE[0]} 2>/dev/null")
    show_command("cilia policy diff -f examples/live")
    _, figures["enforce a policy change on three nodes"] = apply_policies("examples/live")
    surprises = await try_requests(pods, "The same requests, with the new policy", allowed=ALLOWED | {SCRAPE})
    print_title("Roll the change back")
    show_command(f"cilia policy rollback {before} --wait -m 'not yet'")
    show_command("cilia policy history")
    return surprises + await try_requests(pods, "Monitoring is denied again", allowed=ALLOWED, requests=[SCRAPE])


async def kill_agent(cluster: LocalCluster, pods: dict[str, Pod], figures: Results) -> list[str]:
    """Kill and restart an agent during same-node and cross-node traffic. Report any packet loss."""
    print_title("Kill an agent under traffic, and restart it")
    server = pods["shop/frontend-1"]
    near, far = pods["edge/gateway-1"], pods["edge/gateway-2"]
    echo = UdpEcho(server.listen(HTTP, socket.SOCK_DGRAM))
    try:
        async with steady_udp(near, server.ipv4, HTTP) as same_node, steady_udp(far, server.ipv6, HTTP) as across:
            await asyncio.sleep(0.5)
            await asyncio.to_thread(cluster.kill, "agent/node1")
            await asyncio.sleep(1.0)
            started = time.monotonic()
            await asyncio.to_thread(cluster.start, "agent/node1")
            figures["restart a killed agent"] = f"{time.monotonic() - started:.2f} s"
            say(f"the agent was down for 1 s, and then took {figures['restart a killed agent']} to become ready")
            await asyncio.sleep(0.5)
    finally:
        echo.close()
    _print_loss("on one node, IPv4", same_node)
    _print_loss("across nodes, IPv6", across)
    figures["packets lost during the restart"] = f"{same_node.lost + across.lost} of {same_node.sent + across.sent}"
    say()
    return [f"{tally.lost} packets lost" for tally in (same_node, across) if tally.lost or not tally.received]


def _print_loss(where: str, tally: PacketCounts) -> None:
    lost = styled(Style.RED if tally.lost else Style.GREEN, f"{tally.lost} lost")
    say(f"{where}: {tally.sent} packets sent, {lost}")


async def try_requests(
    pods: dict[str, Pod], title: str, *, allowed: Set[Request], requests: Sequence[Request] = REQUESTS
) -> list[str]:
    """Send requests over IPv4 and IPv6. Return the results that contradict ``allowed``."""
    print_title(title)
    began = datetime.now(UTC)
    outcomes = await asyncio.gather(*(_probe_server(pods[client], pods[server]) for client, server in requests))
    drops, surprises = _drops_since(began), []
    rows = [[styled(Style.BOLD, column) for column in ("client", "server", "IPv4", "IPv6", "dropped at")]]
    for request, passed in zip(requests, outcomes, strict=True):
        cells = [styled(Style.GREEN, "200 OK") if came else styled(Style.RED, "dropped") for came in passed]
        rows.append([*request, *cells, styled(Style.DIM, "-" if all(passed) else drops.get(request, "no event"))])
        if set(passed) != {request in allowed}:
            surprises.append(f"{' -> '.join(request)}: {', '.join(cells)}")
    say(align(rows) + "\n")
    return surprises


async def _probe_server(client: Pod, server: Pod) -> list[bool]:
    responses = await asyncio.gather(*(http_get(client, address, HTTP) for address in server.addresses))
    return [response == server.name for response in responses]


def _drops_since(began: datetime) -> dict[Request, str]:
    lines = run_command(f"cilia monitor --drops --port {HTTP} --since {began.isoformat()} -o json 2>/dev/null")
    return {
        (flow["source_endpoint"], flow["destination_endpoint"]): f"{flow['direction']}, on {flow['node']}"
        for flow in map(json.loads, lines.splitlines())
    }
