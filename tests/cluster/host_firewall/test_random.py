"""Random host policies agree with a naive model and lose no node, even if agents are killed."""

import asyncio
import os
from itertools import product
from random import Random

import pytest

from cilia.contracts.host_policy import HostState
from laboratory.traffic.echo_servers import echoing
from tests.cluster.host_firewall.scene import CLOSED, OPEN, apps, cidrs, expect, host_policy, rule, wrong_verdicts

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1200)]
ROUNDS, SEED = int(os.environ.get("HOST_POLICY_ROUNDS", "200")), int(os.environ.get("HOST_POLICY_SEED", "1"))
ROUNDS_PER_KILL = 20
PORTS = OPEN, CLOSED
CLUSTER_PORTS = 2379, 4222, 4240, 8472


def draw(random, world):
    """Return a spec, and the pairs of peer and port that each of its sections matches."""
    peers = [
        ("Entities", ["all"], ("world", "node", "a", "b")),
        ("Entities", ["cluster"], ("node", "a", "b")),
        ("Entities", ["world"], ("world",)),
        ("Entities", ["remote-node"], ("node",)),
        ("Endpoints", apps("a"), ("a",)),
        ("Endpoints", apps("b"), ("b",)),
        ("CIDR", cidrs(world), ("world",)),
        ("CIDR", ["0.0.0.0/0", "::/0"], ("world",)),
        ("CIDR", ["172.31.0.0/16"], ()),  # has the control plane; CIDR rules do not match nodes
    ]
    spec, matched = {}, {}
    for section in random.sample(["ingress", "egress", "ingressDeny", "egressDeny"], random.randint(1, 4)):
        for field, value, names in random.sample(peers, random.randint(1, 2 if "Deny" in section else 4)):
            ports = random.sample(PORTS + CLUSTER_PORTS, random.choice([0, 2, 4]))
            peer = {("from" if section.startswith("ingress") else "to") + field: value}
            spec.setdefault(section, []).append(rule(*ports, **peer) if ports else peer)
            matched.setdefault(section, set()).update(product(names, ports or PORTS))
    return spec, matched


def allows(matched, direction, peer, port):
    if not matched.keys() & {direction, f"{direction}Deny"}:
        return True
    return (peer, port) in matched.get(direction, set()) - matched.get(f"{direction}Deny", set())


def predict(matched, node, peers, random):
    """Return the allowed and the denied flows of a node. The other node has the same policy."""
    flows = {True: [], False: []}
    for (name, peer), port in product(peers.items(), PORTS):
        inbound, outbound = (allows(matched, each, name, port) for each in ("ingress", "egress"))
        if name == "node":
            inbound = outbound = inbound and outbound
        protocol = random.choice(["tcp", "udp"])
        flows[inbound].append((peer, node, port, protocol))
        flows[outbound or name == "b"].append((node, peer, port, protocol))  # b is its own pod
    return flows[True], flows[False]


async def test_random_host_policies_are_enforced_and_lose_no_node(scene, policies):
    random, node, a, b = Random(SEED), scene.node, scene.pod("node1", "a"), scene.pod("node2", "b")
    peers = {"world": scene.world, "node": scene.peer, "a": a, "b": b}
    async with echoing([node, *peers.values()], tcp=PORTS, udp=PORTS):
        for number in range(1, ROUNDS + 1):
            spec, matched = draw(random, scene.world)
            if number % ROUNDS_PER_KILL == 0:
                scene.apply(host_policy(**spec), options=())
                await asyncio.sleep(random.choice([0, 0.01, 0.05]))
                scene.cluster.restart(f"agent/{random.choice(['node1', 'node2'])}")
                await scene.wait_for()
            else:
                scene.apply(host_policy(**spec))
            allowed, denied = predict(matched, node, peers, random)
            wrong = await wrong_verdicts([*allowed, (a, b, OPEN), (b, scene.world, OPEN)], denied)
            assert not wrong, f"policy {number}: {spec}: {wrong}"
        policies.delete_all()
        await scene.wait_for(HostState.OPEN)
        await expect(*predict({}, node, peers, random))
