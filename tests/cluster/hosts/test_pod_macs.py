"""A pod keeps working when its MAC address changes."""

import pytest

from tests.cluster.hosts.checks import ailment, failures, ways_to
from tests.cluster.hosts.layouts import run

pytestmark = pytest.mark.cluster


def test_pod_stays_reachable_after_mac_change_and_agent_restart(site):
    pod, remote = site.web
    ways = [way for client in (site.node, site.client, remote) for way in ways_to(client, *pod.addresses)]
    ways += ways_to(pod, *remote.addresses)
    run(pod, "link set eth0 address 02:cc:00:00:00:01")
    assert failures(ways) == {}
    site.cluster.restart("agent/node1")
    assert failures(ways) == {}
    assert ailment(site) == ""
