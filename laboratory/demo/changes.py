"""Changes of the demo under traffic: a policy tried, applied and rolled back; a killed agent."""

import asyncio
import re
import time

from laboratory.cluster import LocalCluster
from laboratory.demo.commands import run_command, show_command
from laboratory.demo.requests import try_requests
from laboratory.demo.screen import Figures, Style, print_title, say, styled
from laboratory.demo.shop import ALLOWED, HTTP, SCRAPE
from laboratory.echo_servers import serve_udp
from laboratory.pod import Pod
from laboratory.streams import Tally, steady_udp
from laboratory.wait import block_until


def apply_policies(directory: str) -> tuple[int, str]:
    """Apply policies; return their revision, and the time until the last node had them in force."""
    shown = " ".join(show_command(f"cilia policy apply -f {directory} --wait").split())
    revision, slowest = re.findall(r"revision (\d+) is in effect .* slowest ([0-9.]+ ms)", shown)[0]
    return int(revision), slowest


async def change_live(pods: dict[str, Pod], figures: Figures, before: int) -> list[str]:
    """Let monitoring in, having seen what that does to the recorded flows; then go back."""
    print_title("Monitoring shall scrape the shop: what would that change?")
    block_until(lambda: run_command(f"cilia flows --drops --from {SCRAPE[0]} 2>/dev/null"))
    show_command("cilia policy diff -f examples/live")
    _, figures["a live change, in force on three nodes"] = apply_policies("examples/live")
    surprises = await try_requests(pods, "The same requests, once more", allowed=ALLOWED | {SCRAPE})
    print_title("And back")
    show_command(f"cilia policy rollback {before} --wait -m 'not yet'")
    show_command("cilia policy history")
    return surprises + await try_requests(pods, "Monitoring is out again", allowed=ALLOWED, requests=[SCRAPE])


async def kill_agent(cluster: LocalCluster, pods: dict[str, Pod], figures: Figures) -> list[str]:
    """kill -9 an agent under traffic, on its node and across nodes, and start it again."""
    print_title("An agent killed (-9) and restarted under traffic")
    server = pods["shop/frontend-1"]
    near, far = pods["edge/gateway-1"], pods["edge/gateway-2"]
    echo = await serve_udp(server, HTTP)
    try:
        async with steady_udp(near, server.ipv4, HTTP) as same_node, steady_udp(far, server.ipv6, HTTP) as across:
            await asyncio.sleep(0.5)
            await asyncio.to_thread(cluster.kill, "agent/node1")
            await asyncio.sleep(1.0)
            started = time.monotonic()
            await asyncio.to_thread(cluster.start, "agent/node1")
            figures["a killed agent, ready again"] = f"{time.monotonic() - started:.2f} s"
            say(f"dead for 1 s, then ready {figures['a killed agent, ready again']} after its start")
            await asyncio.sleep(0.5)
    finally:
        echo.close()
    _print_tally("on one node, IPv4", same_node)
    _print_tally("across nodes, IPv6", across)
    figures["packets lost meanwhile"] = f"{same_node.lost + across.lost} of {same_node.sent + across.sent}"
    say()
    return [f"{tally.lost} packets lost" for tally in (same_node, across) if tally.lost or not tally.received]


def _print_tally(where: str, tally: Tally) -> None:
    lost = styled(Style.RED if tally.lost else Style.GREEN, f"{tally.lost} lost")
    say(f"{where}: {tally.sent} packets sent, {lost}")
