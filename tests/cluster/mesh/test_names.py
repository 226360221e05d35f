"""Flows name the right pod of a remote cluster, with its owner, when an address is reused."""

import pytest

from laboratory.wait import block_until
from tests.cluster.hubble.test_names import replace_pod, send, senders

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def test_hubble_flows_show_new_pod_name_when_remote_cluster_ip_is_reused(stage):
    a, b, _ = stage
    labels = {"app": "client"}
    pod = b.cluster.pod("node1", "shop", "c", labels, owner="Pod/c")

    def seen(port):
        send(pod, a.web.ipv4, port)
        return {each[1:] for each in senders(a.policies, a.web.node, a.web) if each[0] == port}

    try:
        block_until(lambda: ("shop/c", "Pod/c") in seen(7000))
        pod = replace_pod(b.cluster, pod, "d", labels)
        stage.converge()
        assert seen(7001) == {("shop/d", "Pod/d")}
    finally:
        b.pods.remove(pod)
        pod.delete()
