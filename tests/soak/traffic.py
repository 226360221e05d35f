"""Repeats the paths' requests, and starts short-lived pods that send their own."""

from functools import partial
from itertools import count
from random import Random

from cilia.cli.localcluster import agent_client
from cilia.cli.localcluster.namespaces import delete_namespace
from cilia.contracts.agent import AGENT_ENDPOINT_DELETE, EndpointReference
from cilia.runtime.errors import Failure
from tests.chaos.world import Fact
from tests.soak.clients import failure_of
from tests.soak.parts import machine, updates
from tests.soak.paths import visitors_paths
from tests.soak.site import retry

VISITS = 2
"""A visitor sends each of its requests this often in each IP family."""
VISITOR_PAUSE_SECONDS = 6


def _send(site, path, family, parts):
    allowed = site.switches[path.allowed] if isinstance(path.allowed, str) else Fact(path.allowed)
    return site.oracle.judge(path.name, allowed, parts, partial(failure_of, partial(path.request, family)))


def repeat(site, path, done):
    """Send a path's request in alternating IP families, until ``done`` is set."""
    for number in count():
        _send(site, path, number % 2, path.parts)
        if done.wait(path.pause_seconds):
            return


def churn(site, node, seed, done):
    """Run one visitor after another on a node. Most have a new identity, and half are foes."""
    random = Random(f"{seed} {node}")
    for number in count():
        if done.wait(random.uniform(0, 2 * VISITOR_PAUSE_SECONDS)):
            return
        name, role = f"visitor-{node}-{number}", ("friend", "foe")[(number + random.randrange(3) // 2) % 2]
        labels = {"app": "visitor", "role": role, "batch": random.choice((name, name, "usual"))}
        try:
            if pod := _start(site, node, name, labels):
                _visit(site, node, pod, is_friend=role == "friend")
        finally:  # as a container runtime does, also after a failed start
            cluster, member = site.locate(node)
            socket, reference = cluster.layout.agent_socket(member), EndpointReference(namespace="shop", name=name)
            retry(partial(agent_client.call, socket, AGENT_ENDPOINT_DELETE, reference))
            delete_namespace(cluster.layout.pod_namespace("shop", name))


def _start(site, node, name, labels):
    started = []

    def start(_must_pass):
        try:
            started.append(site.create_pod(node, name, labels))
        except Failure as failure:
            return f"{name}: {failure}"
        return ""

    site.oracle.judge("new pod: start", Fact(True), frozenset({machine(node), updates(node)}), start)
    return started[0] if started else None


def _visit(site, node, pod, *, is_friend):
    """Send requests from the pod's first moment. A path needs updates only until it has worked."""
    served = set()
    for family in (0, 1) * (VISITS if is_friend else 1):
        for path, peers in visitors_paths(site, node, pod, is_friend=is_friend):
            parts = path.parts if (path.name, family) in served else path.parts | {*map(updates, (node, *peers))}
            if not _send(site, path, family, parts):
                served.add((path.name, family))
