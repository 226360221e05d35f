"""Measures pod creation rates and policy delays. The tests assert success, not speed."""

import statistics
import time
from collections.abc import Callable
from typing import Final

import pytest

from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import admit, controller, of_app, pod, pod_spec
from tests.kubernetes.scenarios.namespace import SECONDS, Namespace
from tests.kubernetes.scenarios.traffic import connects, fetch

PODS: Final = 200
CHANGES: Final = 100


@pytest.mark.timeout(2400)
def test_200_pods_are_created_and_deleted_successfully(
    cluster: KubernetesCluster, namespace: Namespace, report: Callable[[str], None]
) -> None:
    namespace.apply(admit("many", of_app("client")))
    client, stranger = namespace.start(pod("client", "node1"), pod("stranger", "node2"))
    spec = pod_spec(automountServiceAccountToken=False)
    began = time.monotonic()
    namespace.apply(controller("Deployment", "many", spec, replicas=PODS))
    namespace.kubectl("wait", f"--for=jsonpath={{.status.readyReplicas}}={PODS}", "deployment/many", "--timeout=800s")
    created = time.monotonic() - began
    pods = namespace.get("pods", "-l", "app=many")["items"]
    addresses = {each["ip"]: one["metadata"]["name"] for one in pods for each in one["status"]["podIPs"]}
    assert len(addresses) == 2 * PODS
    assert {address: fetch(client, address) for address in addresses} == addresses
    assert not any(connects(stranger, address, seconds=0.02) for address in addresses)
    failures = namespace.sandbox_failures()
    began = time.monotonic()
    namespace.kubectl("delete", "deployment", "many", "--cascade=foreground", "--timeout=800s")
    deleted = time.monotonic() - began
    report(
        f"{PODS} pods: ready in {created:.0f} s ({PODS / created:.1f}/s), gone in {deleted:.0f} s ({PODS / deleted:.1f}/s)"
    )
    report(f"{len(failures)} times kubelet had to try a sandbox again")
    block_until(lambda: len(namespace.endpoints()) == 2)
    cluster.cilia("ipam", "check")


@pytest.mark.timeout(900)
def test_policy_is_enforced_soon_after_kubectl_apply(namespace: Namespace, report: Callable[[str], None]) -> None:
    """The time is that to the first connection which the change lets through, on another node."""
    client, web = namespace.start(pod("client", "node1"), pod("web", "node2"))
    whole, after = [], []
    for _ in range(CHANGES):
        namespace.apply(admit("web"))
        block_until(lambda: not connects(client, web.ipv4, seconds=0.2))
        began = time.monotonic()
        namespace.apply(admit("web", of_app("client")))
        returned = time.monotonic()
        while not connects(client, web.ipv4, seconds=0.002):
            assert time.monotonic() - returned < SECONDS
        whole.append(time.monotonic() - began)
        after.append(time.monotonic() - returned)
    report(f"policy in force, of {CHANGES}: {_spread(whole)} from kubectl's start, {_spread(after)} from its end")


def _spread(seconds: list[float]) -> str:
    percentiles = statistics.quantiles(seconds, n=100, method="inclusive")
    return f"median {percentiles[49] * 1000:.0f} ms, p99 {percentiles[98] * 1000:.0f} ms"
