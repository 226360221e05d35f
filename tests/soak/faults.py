"""The soak's faults. Each declares the parts that it breaks, and how soon they must work again.

The limits follow docs/internals/failures.md. Each fault chooses when the round's change begins.
"""

import time
from contextlib import contextmanager

from cilia.cli.localcluster.state import load_state
from cilia.model.http.files import proxy_directory
from laboratory.partitions import Plane, Way, cut, partition
from tests.cluster.helper_processes import dns_supervisor, envoy_in
from tests.soak.helpers import helpers_of, kill
from tests.soak.manifests import PLAIN, east_policies, rule
from tests.soak.parts import EDGE, NODES, TRUNK, WEST, dns_over_tcp, link, proxy, replica, updates
from tests.soak.site import retry

RESTART_SECONDS = 10
"""The time in which a supervisor must replace a killed process."""
HANDSHAKE_SECONDS = 7
"""WireGuard repeats a lost handshake after 5 s, and TCP's delays double during an outage."""
ALL_UPDATES = tuple(map(updates, (*NODES, WEST)))


@contextmanager
def delaying_updates(site, *parts):
    """Let new pods wait during the block, and until the clusters report that they are healthy."""
    with site.oracle.outage(*parts):
        yield
        site.wait_until_healthy()


def _last(site, turn, what):
    site.journal.note(f"  {what}")
    time.sleep(turn.random.uniform(3, 8))


def choose_victim(turn):
    """Return a node of EDGE whose processes the round may kill."""
    return turn.random.choice(EDGE) if turn.round.kills_any else "node2"


@contextmanager
def _stopped(site, process, *, is_killed):
    (site.east.kill if is_killed else site.east.freeze)(process)
    try:
        yield
    finally:
        (site.start if is_killed else site.east.thaw)(process)


def stop_agent(site, turn):
    node = turn.random.choice(NODES)
    is_killed = (turn.round.kills_any or node == "node2") and turn.random.random() < 0.7
    with delaying_updates(site, updates(node)), _stopped(site, f"agent/{node}", is_killed=is_killed):
        turn.begin_change()
        _last(site, turn, f"agent/{node} is {'dead' if is_killed else 'frozen'}")


def stop_control_plane(site, turn):
    """Kill or freeze two of NATS, etcd and the components."""
    one, other = turn.random.sample([name for name in site.east.state.processes if not name.startswith("agent/")], 2)
    is_killed = turn.round.kills_any or one in ("nats", "etcd")
    with (
        delaying_updates(site, *ALL_UPDATES),
        _stopped(site, one, is_killed=is_killed),
        _stopped(site, other, is_killed=False),
    ):
        turn.begin_change()
        _last(site, turn, f"{one} is {'dead' if is_killed else 'frozen'}, and {other} is frozen")


def cut_bus(site, turn):
    node, way = turn.random.choice(NODES), turn.random.choice([*Way])
    with delaying_updates(site, updates(node)), partition(site.east, f"agent/{node}", "nats", way):
        turn.begin_change()
        _last(site, turn, f"agent/{node} is cut off from NATS ({way})")


def cut_nodes(site, turn):
    (one, other), way = turn.random.sample(NODES, 2), turn.random.choice([*Way])
    with (
        site.oracle.outage(link(one, other), recovery_seconds=HANDSHAKE_SECONDS),
        partition(site.east, one, other, way),
    ):
        turn.begin_change()
        _last(site, turn, f"{one} is cut off from {other} ({way})")


def cut_mesh(site, turn):
    plane = turn.random.choice((Plane.CONTROL, Plane.DATA, Plane.ALL))
    with (
        delaying_updates(site, *([] if plane is Plane.DATA else [updates(WEST)])),
        site.oracle.outage(*([] if plane is Plane.CONTROL else [TRUNK]), recovery_seconds=HANDSHAKE_SECONDS),
        cut(site.east, site.west, plane),
    ):
        turn.begin_change()
        _last(site, turn, f"the clusters are cut off from each other ({plane})")


def kill_helpers(site, turn):
    """Kill the Envoy of HTTP rules, a gateway's Envoy and cilia-dns."""
    node = choose_victim(turn)
    envoy = envoy_in(proxy_directory(site.east.layout.node_state("node2")))
    (of_gateway,) = (pid for pid, name in helpers_of(site.east, node).items() if name == "gateway/envoy")
    turn.begin_change()
    resolving = "node1" if turn.round.kills_any else "node2"
    site.journal.note(f"  killing node2's proxy, {node}'s gateway replica and {resolving}'s cilia-dns")
    with site.oracle.outage(proxy("node2"), replica(node), dns_over_tcp(resolving), recovery_seconds=RESTART_SECONDS):
        kill(envoy, of_gateway, dns_supervisor(site.east, resolving))
    time.sleep(RESTART_SECONDS)


def restart_speaker(site, turn):
    turn.begin_change()
    site.fabric.restart_speaker(node := choose_victim(turn))
    _last(site, turn, f"{node}'s BGP speaker has restarted")


def rotate_certificates(site, turn):
    """Renew the certificates of all processes, and of the mesh. Every other lap replaces the CA."""

    def run(*words):
        retry(lambda: site.cilia(*words))  # a step is refused until all have loaded the one before
        site.east.state = load_state(site.east.layout.name)  # the command may have restarted etcd

    mesh = ("mesh", "rotate", site.west.layout.name, "--wait")
    prepare, switch, retire = (("pki", "rotate", "--authority", step) for step in ("prepare", "switch", "retire"))
    replaces_ca = turn.round.lap % 2 == 1
    with delaying_updates(site, *(ALL_UPDATES if replaces_ca else ())):
        turn.begin_change()
        for words in (prepare, mesh, switch, retire) if replaces_ca else (("pki", "rotate"), mesh):
            run(*words)


def plant_wrong_policy(site, turn):
    """Open one path and close another without telling the oracle. The soak must then fail."""
    right = east_policies(site.east.layout.name, site.west.layout.name, ())[0]
    wrong = right | {"metadata": {"name": "wrong", "namespace": "shop"}}
    wrong["spec"] = right["spec"] | {"ingress": [rule(PLAIN + 1)], "ingressDeny": [rule(PLAIN)]}
    site.cilia("policy", "apply", "-f", "-", "--wait", documents=[wrong])
    turn.begin_change()
    time.sleep(RESTART_SECONDS)
    site.cilia("policy", "delete", "shop/wrong", "--wait")
