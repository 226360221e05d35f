"""Waits for named objects, with the real components and agents."""

import asyncio

from cilia.contracts.agent import LocalEndpoints
from cilia.contracts.loadbalancer import ApplyServices, ServicesChanged
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.realisation import Realised, WaitRealised
from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import address_pool, service
from laboratory.bgp.manifests import cilium_object, l2_policy
from laboratory.simulation.world.history import parse
from laboratory.simulation.world.simulation import simulate
from tests.simulation.test_recovery import play

RULES = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: out}
spec:
  endpointSelector: {}
  egress:
  - toServices: [{k8sService: {serviceName: web}}]
  - toCIDRSet: [{cidrGroupRef: partners}]
"""


async def store(scene, *objects):
    return await scene.ask("loadbalancer", "apply", ApplyServices(text_of(*objects)), ServicesChanged)


async def wait(scene, owner, changed):
    request = WaitRealised(changed.revision, 2.5, tuple(each.key for each in changed.changes))
    return await scene.ask(owner, "wait", request, Realised)


def test_wait_for_a_service_lasts_until_its_backends_have_identities(tmp_path):
    async def scenario(scene):
        group = cilium_object("CIDRGroup", "partners", {"externalCIDRs": ["2001:db8::/32", "0.0.0.0/0", "10.0.0.0/8"]})
        changed = await scene.ask("policy", "apply", ApplyPolicies(text_of(RULES, group), "test"), PoliciesChanged)
        assert (await wait(scene, "policy", changed)).complete
        await scene.acts.kill("identity-1")
        (pod, *_) = (await scene.ask_node("node1", "endpoint-list", LocalEndpoints)).endpoints
        changed = await store(scene, service(type="ClusterIP", selector=None, backends=["198.51.100.1", pod.ipv4]))
        assert (await wait(scene, "loadbalancer", changed)).complete
        assert "identity component" in (await wait(scene, "policy", changed)).reasons[0]
        assert (await wait(scene, "policy", await store(scene, service("other", type="ClusterIP")))).complete
        await scene.acts.start("identity-1")
        await asyncio.sleep(10)
        assert (await wait(scene, "policy", changed)).complete

    play(tmp_path, scenario)


def test_wait_for_a_pod_pool_lasts_until_ipam_applies_it(tmp_path):
    async def scenario(scene):
        await scene.acts.kill("ipam-1")
        pool = cilium_object("PodIPPool", "green", {"ipv4": {"cidrs": ["10.50.0.0/16"], "maskSize": 26}})
        changed = await store(scene, pool | {"apiVersion": "cilium.io/v2alpha1"})
        assert "ipam component has not applied" in (await wait(scene, "loadbalancer", changed)).reasons[0]
        unrelated = await store(scene, address_pool(), service(), l2_policy(interfaces=["none"]))
        assert (await wait(scene, "loadbalancer", unrelated)).complete
        await scene.acts.start("ipam-1")
        await asyncio.sleep(10)
        assert (await wait(scene, "loadbalancer", changed)).complete

    play(tmp_path, scenario)


def test_wait_does_not_trust_the_revisions_of_an_etcd_that_was_restored_meanwhile():
    history = (
        *("0 pod node1 client a", "0 pod node2 server b", "2 backup"),
        *(f"{3 + step / 10} apply other c<{'ad'[step % 2]}" for step in range(20)),
        *("8 restore offline", "8.5 apply p b<c"),
    )
    outcome = simulate(1, parse("\n".join(history)))
    assert not outcome.failure, "\n".join((outcome.failure, *outcome.trace.lines))
