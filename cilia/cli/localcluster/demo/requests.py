"""Sends the demo's HTTP requests between pods, and prints which were dropped and where."""

import asyncio
import json
from collections.abc import Sequence, Set
from datetime import UTC, datetime

from cilia.cli.localcluster.demo.commands import run_command
from cilia.cli.localcluster.demo.screen import Style, align, print_title, say, styled
from cilia.cli.localcluster.demo.shop import HTTP, REQUESTS
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.traffic import http_get

Request = tuple[str, str]
"""Names of a client and a server."""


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
