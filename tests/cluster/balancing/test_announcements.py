"""L2 announcements on a real link, with a router's kernel as the neighbour."""

import time
from contextlib import ExitStack

import pytest

from laboratory.balancing.clients import Target, ask, outcome
from laboratory.balancing.manifests import PORT
from laboratory.balancing.segment import Segment
from laboratory.balancing.site import Site
from laboratory.partitions import partition
from laboratory.wait import block_until
from services.agent.features.l2.election import REPEAT_SECONDS

pytestmark = pytest.mark.cluster


def test_exactly_one_node_answers_arp_for_service_ip_across_failovers(site: Site) -> None:
    """Exactly one node answers for the address, and each new holder announces it.

    tests/unit/agent/features/l2/test_election.py covers a minute without the bus.
    """
    segment = Segment(site)
    ipv4, ipv6 = "203.0.113.7", "2001:db8:80::7"  # one group, so one holder
    segment.announce(annotations={"lbipam.cilium.io/ips": f"{ipv4},{ipv6}"}, externalTrafficPolicy="Local")
    first, second, third = segment.ranking(ipv4)

    def is_held_by(node: str) -> None:
        block_until(lambda: segment.believed(ipv4) == segment.believed(ipv6) == node)
        block_until(lambda: segment.arping(ipv4) == [node])

    block_until(lambda: segment.arping(ipv4) == [first])
    for address in (ipv4, ipv6):
        assert ask(site.world, Target(address, PORT)).source in site.world.addresses
    with ExitStack() as faults:  # it has its carrier, and goes on believing that it holds them
        for other in (second, third):
            faults.enter_context(partition(site.cluster, first, other))
        block_until(lambda: segment.believed(ipv4) == segment.believed(ipv6) == second)
    is_held_by(first)
    with ExitStack() as faults:
        site.cluster.freeze("nats")
        faults.callback(site.cluster.thaw, "nats")
        faults.enter_context(segment.unplugged(first))
        is_held_by(second)
    is_held_by(first)


def test_l2_announcement_tracks_backend_link_state_and_service_deletion(site: Site) -> None:
    """The holder announces the address again on link-up, without a competing node to trigger it."""
    segment = Segment(site)
    ipv4, ipv6 = segment.announce(externalTrafficPolicy="Local", selector={"name": "web2"}).announced_ips
    block_until(lambda: segment.arping(ipv4) == ["node2"])
    time.sleep(REPEAT_SECONDS)
    with segment.unplugged("node2"):
        segment.mislead(ipv4)
        segment.mislead(ipv6)
    block_until(lambda: segment.believed(ipv4) == segment.believed(ipv6) == "node2")
    segment.announce(externalTrafficPolicy="Local", selector={"name": "web3"})
    block_until(lambda: segment.arping(ipv4) == ["node3"])
    time.sleep(REPEAT_SECONDS)  # so that the router depends on answers
    segment.forget()
    assert [outcome(site.world, Target(address, PORT)) for address in (ipv4, ipv6)] == [site.web[2].name] * 2
    site.services.delete_all()
    block_until(lambda: not segment.arping(ipv4))


def test_address_and_its_connections_stay_on_node_while_its_agent_is_away(site):
    segment, ipv4, ipv6 = Segment(site), "203.0.113.7", "2001:db8:80::7"
    segment.announce(annotations={"lbipam.cilium.io/ips": f"{ipv4},{ipv6}"})
    holder = segment.ranking(ipv4)[0]
    block_until(lambda: segment.arping(ipv4) == [holder])
    time.sleep(REPEAT_SECONDS)

    def stays_for(seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            segment.forget()
            assert all(ask(site.world, Target(address, PORT)) for address in (ipv4, ipv6))
            assert (segment.believed(ipv4), segment.believed(ipv6), segment.arping(ipv4)) == (holder, holder, [holder])

    with segment.killed(holder):
        stays_for(10)
    stays_for(3)
    with segment.frozen(holder):
        stays_for(3)
    site.services.delete_all()
    block_until(lambda: not segment.arping(ipv4))
