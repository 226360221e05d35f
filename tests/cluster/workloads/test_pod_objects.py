"""Local redirect policies and pod pools with real traffic, for pods with and without Kubernetes."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import product, starmap

import pytest
from msgspec.structs import replace

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from cilia.contracts.pod_pools import PoolChoice
from cilia.contracts.services import SERVICES
from cilia.contracts.workloads import Workload
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import ClientPath, Target, ask, distinct_flow
from laboratory.balancing.control import Services, text_of
from laboratory.balancing.load import under_load
from laboratory.balancing.manifests import PORT, PROTOCOLS, TARGET_PORT, service
from laboratory.policies import Policies
from laboratory.pool import Configuration, clear
from laboratory.wait import wait_until
from tests.cluster.workloads.site import Site, is_of
from tests.unit.model.balancing.objects import CACHE_PORT, REDIRECT, pod_pool, redirect

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True
CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)
OWN_POOLS = {"kubernetes-pod-cidrs": "false"}


@pytest.fixture
async def site(cluster: LocalCluster) -> AsyncIterator[Site]:
    site = Site(cluster)
    yield site
    clear(cluster)
    await site.clear()


@pytest.fixture
def backends(site: Site) -> Iterator[Backends]:
    with closing(Backends()) as backends:
        yield backends


@pytest.fixture
def targets(cluster: LocalCluster, backends: Backends) -> Iterator[list[Target]]:
    """Redirect the ClusterIPs of a Service, and the addresses of the external host."""
    world, services = cluster.external_host(), Services(cluster)
    cluster.restart("service/loadbalancer-1", settings={"redirect-networks": ",".join(world.addresses)})
    backends.serve(cluster.pod("node2", "shop", "web", {"app": "web"}))
    backends.serve(world, PORT)
    services.apply(service(type=None), redirect(), redirect("v4", ip=world.ipv4), redirect("v6", ip=world.ipv6))
    addresses = (*services.read(SERVICES)["shop/web"].cluster_ips, *world.addresses)
    yield list(starmap(Target, product(addresses, [PORT], PROTOCOLS)))
    services.delete(f"{REDIRECT}/shop/cache")
    services.delete_all()


def ways(targets: Sequence[Target], *clients: Machine) -> list[ClientPath]:
    return list(starmap(ClientPath, product(clients, targets)))


def servers(targets: Sequence[Target], *clients: Machine) -> set[str]:
    with ExitStack() as stack:
        return {stack.enter_context(closing(distinct_flow(way))).ask().backend for way in ways(targets, *clients)}


def tell_cache(site: Site, name: str, *, is_ready: bool) -> None:
    site.tell_pod("node1", name, Workload(name, (("app", "cache"),), is_ready=is_ready))


async def start_cache(site: Site, backends: Backends, name: str) -> Machine:
    tell_cache(site, name, is_ready=False)
    cache = await site.sandbox("node1", name, name)
    backends.serve(cache, CACHE_PORT)
    return cache


def cilia(site: Site, line: str, text: str = "") -> str:
    run = Policies(site.cluster).cilia(*line.split(), text=text)
    assert run.returncode == 0, run.stderr
    return run.stdout + run.stderr


@pytest.mark.parametrize("sockets", ["node", "pods"])
async def test_node_local_dns_cache_with_redirect_policy_is_replaced_without_query_loss(
    site: Site, backends: Backends, targets: list[Target], sockets: str
) -> None:
    real, settings = {"shop/web", site.cluster.external_host().name}, {**OWN_POOLS, "balancer-sockets": sockets}
    async with site.publishing():
        await site.restart("node1", settings)
        clients = await site.pod("node1", "client"), site.cluster.host("node1")
        with under_load(ways(targets, *clients)) as load, ExitStack() as stack:
            earlier = [stack.enter_context(closing(distinct_flow(way))) for way in ways(targets[::2], *clients)]
            old = await start_cache(site, backends, "old")
            assert servers(targets, *clients) == real
            tell_cache(site, "old", is_ready=True)
            await wait_until(lambda: servers(targets, *clients) == {"old"})
            assert servers(targets, old, site.cluster.host("node2")) == real
            assert {flow.ask().backend for flow in earlier} == real
            flows = [stack.enter_context(closing(distinct_flow(way))) for way in ways(targets, clients[0])]
            assert {flow.ask().backend for flow in flows} == {"old"}
            tell_cache(site, "old", is_ready=False)
            await wait_until(lambda: servers(targets, *clients) == real)
            assert {flow.ask().backend for flow in flows[::2]} == {"old"}
            assert {flow.ask().backend for flow in flows[1::2]} == ({"old"} if sockets == "pods" else real)
            load.wait_for_more(2 * len(targets))
            backends.stop(old, CACHE_PORT)
            site.remove(old.network)
            new = await start_cache(site, backends, "new")
            tell_cache(site, "new", is_ready=True)
            await wait_until(lambda: servers(targets, *clients) == {"new"})
            load.wait_for_more(2 * len(targets))
    await site.restart("node1", settings, wait=False)  # nothing publishes the pods' readiness now
    assert (await asyncio.to_thread(Services(site.cluster).wait)).complete
    assert (servers(targets, *clients), servers(targets, new)) == ({"new"}, real)


async def test_redirect_policy_sends_pods_to_a_ready_host_network_pod_also_after_a_restart(
    site: Site, backends: Backends, targets: list[Target]
) -> None:
    real, host = {"shop/web", site.cluster.external_host().name}, site.cluster.host("node1")
    cache = Workload("cache", (("app", "cache"),), host_addresses=host.addresses)
    backends.serve(host, CACHE_PORT)
    async with site.publishing():
        site.tell_pod("node1", "cache", cache)
        site.tell_pod("node1", "other", replace(cache, labels=(), is_ready=True))
        await site.restart("node1", OWN_POOLS)
        client = await site.pod("node1", "client")
        assert servers(targets, client) == real
        site.tell_pod("node1", "cache", replace(cache, is_ready=True))
        await wait_until(lambda: servers(targets, client) == {host.name})
        assert {ask(client, each).source for each in targets} == set(client.addresses)
        assert servers(targets, host) == real  # the backend itself must reach the real address
        traced = await asyncio.to_thread(cilia, site, "service trace --from shop/client --to shop/web:tcp")
        assert f"{host.ipv4}:{CACHE_PORT}" in traced
    await site.restart("node1", OWN_POOLS, wait=False)  # nothing publishes the pods now
    assert (await asyncio.to_thread(Services(site.cluster).wait)).complete
    assert (servers(targets, client), servers(targets, host)) == ({host.name}, real)
    site.tell_pod("node1", "cache", None)
    async with site.publishing():
        await wait_until(lambda: servers(targets, client) == real)


async def test_local_redirect_policy_works_without_kubernetes_and_shows_in_cli(
    site: Site, backends: Backends, targets: list[Target]
) -> None:
    cache, client = (site.cluster.pod("node2", "shop", name, {"app": name}) for name in ("cache", "client"))
    site.cluster.pod("node2", "other", "cache", {"app": "cache"})
    backends.serve(cache, CACHE_PORT)
    cilia(site, "apply -f - --wait", text_of(redirect(skips=False)))
    assert servers(targets, client) == servers(targets[:4], cache) == {"shop/cache"}
    assert "local redirect policy shop/cache" in cilia(site, "service trace --from shop/client --to shop/web:tcp")
    assert f"{site.cluster.external_host().ipv4}:80/" in cilia(site, "service get shop/v4.local-redirect")


async def test_pods_keep_their_ips_after_their_ip_pool_is_deleted(site: Site, backends: Backends) -> None:
    cilia(site, "apply -f -", text_of(pod_pool(podSelector={"matchLabels": {"app": "db"}})))
    async with site.publishing():
        await site.restart("node1", OWN_POOLS)
        site.tell_pod("node1", "web", Workload("web", pools=PoolChoice("blue", "blue")))
        site.tell_pod("node1", "lost", Workload("lost", pools=PoolChoice("green")))
        web, db = await site.sandbox("node1", "web", "web"), site.cluster.pod("node2", "shop", "db", {"app": "db"})
        assert all(is_of(pod, ("10.50.0.0/24", "fd00:50::/112")) for pod in (web, db))
        assert "'green': no such IPv4 pool" in (await site.add("node1", "lost", "lost"))[1].document["msg"]
        assert "takes no new pods" in cilia(site, "delete cpip blue")

        async def is_rejected() -> bool:
            return "was deleted" in (await site.add("node1", "web", "web"))[1].document.get("msg", "")

        await wait_until(is_rejected)
    backends.serve(db)
    assert tuple(ask(web, Target(address, TARGET_PORT)).source for address in db.addresses) == tuple(web.addresses)
