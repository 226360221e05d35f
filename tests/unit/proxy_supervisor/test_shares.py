"""Tests how Envoy's capacity is divided."""

import pytest

from cilia.abi.structs import ProxyUser
from services.proxy.quotas import find_over_quota

CAPACITY = 300


def fill(connections, next_connection):
    """Add connections until a user of the next one is limited, and return their number."""
    for count in range(CAPACITY):
        client, pod = next_connection(count)
        limited = find_over_quota(connections, len(connections) / CAPACITY) if connections else []
        if ProxyUser(client, False) in limited or ProxyUser(pod, True) in limited:
            return count
        connections.append((client, pod))
    return CAPACITY


def test_one_client_cannot_use_all_envoy_capacity_of_pod():
    connections = []
    counts = [fill(connections, lambda _, client=client: (client, b"web")) for client in (b"a", b"b", b"c")]
    assert counts == pytest.approx([100, 67, 45], abs=1)


def test_one_pod_gets_at_most_half_of_envoy_capacity():
    connections = []
    counts = [fill(connections, lambda count, pod=pod: (b"%d" % count, pod)) for pod in (b"web", b"db")]
    assert counts == pytest.approx([150, 75], abs=1)
