"""Connectivity checks that must pass for every host configuration."""

import errno
import json
from contextlib import closing

from cilia.contracts.agent import AgentStatus
from cilia.contracts.messages import Empty
from laboratory.balancing.clients import ClientPath, Target, distinct_flow
from laboratory.balancing.manifests import PROTOCOLS, TARGET_PORT
from laboratory.policies import Policies
from laboratory.wait import block_until


def ways_to(client, *addresses):
    return [ClientPath(client, Target(each, TARGET_PORT, protocol)) for each in addresses for protocol in PROTOCOLS]


def talk(way, seconds=5, *, datagram_bytes=4000, knows_mtu=False):
    """Exchange a small and a large message; return the last answer, or the error."""
    try:
        with closing(distinct_flow(way, seconds=seconds)) as flow:
            flow.ask()
            return flow.ask(100_000 if way.target.protocol == "tcp" else datagram_bytes)
    except OSError as error:
        if error.errno == errno.EMSGSIZE and not knows_mtu:
            return talk(way, seconds, datagram_bytes=datagram_bytes, knows_mtu=True)
        return error


def failures(ways, seconds=5, **options):
    return {repr(way): answer for way in ways if isinstance(answer := talk(way, seconds, **options), OSError)}


def sources(ways):
    """Return the client's addresses as the servers see them, or the errors."""
    return {repr(answer) if isinstance(answer, OSError) else answer.source for answer in map(talk, ways)}


def usual_ways(site):
    """Return pod to pod, pod to world, and each client to each frontend of each kind of service."""
    site.backends.serve(site.world)
    ways = [way for server in (*site.web, site.world) for way in ways_to(site.client, *server.addresses)]
    ways += ways_to(site.node, *site.web[1].addresses)
    for name, backend, mode in (("near", "web1", "snat"), ("far", "web2", "snat"), ("direct", "web2", "dsr")):
        ways += site.ways(site.expose(name, {"forwarding-mode": mode}, selector={"name": backend}))
    return ways


def wait_until_working(ways):
    for way in ways:
        block_until(lambda way=way: not failures([way], seconds=1), seconds=30)


def ailment(site, node="node1"):
    return site.cluster.agent_call(node, "status", Empty(), AgentStatus).ailment


def connectivity_test(site, *options, world=None):
    """Run ``cilia connectivity test`` with a TCP server in the world; return its rows."""
    site.backends.serve(world := world or site.world)
    options += tuple(f"--world=[{address}]:{TARGET_PORT}" for address in world.addresses)
    run = Policies(site.cluster).cilia("connectivity", "test", *options, "-o", "json")
    assert "not tested" not in run.stderr
    rows = json.loads(run.stdout)
    assert run.returncode == any(row["problem"] for row in rows)
    return rows


def failed(rows):
    return [row for row in rows if row["problem"]]
