"""Tests that nodes keep their maps after etcd has lost data, until all sources are read again."""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import pytest
import yaml

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.balancing import manifests
from laboratory.faults.etcd_backups import data_directory, restore_snapshot, save_snapshot
from laboratory.kubernetes.fake_api.server import start_double
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.programs.services import start_service
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp
from laboratory.traffic.streams import steady_connections
from laboratory.wait import wait_until, wait_while
from tests.cluster.test_faults import PORT, WEB, count_drops
from tests.unit.kubernetes.imports.manifests import endpoint, endpoint_slice, service

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True
CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)
CLUSTER_IP = "10.111.0.1"
OUTSIDE = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: outside, namespace: shop}
specs:
- endpointSelector: {matchLabels: {app: client}}
  egress: [{toCIDR: [%(host)s/32]}, {toEndpoints: [{matchLabels: {app: web}}]}]
- endpointSelector: {matchLabels: {app: stranger}}
  egress: [{toEntities: [all]}]
  egressDeny: [{toCIDR: [%(host)s/32]}]
"""


class Shop:
    """A client that may reach a server and the external host, and a stranger that may not."""

    def __init__(self, cluster: LocalCluster, policies: Policies) -> None:
        self.cluster, self._policies, self.host = cluster, policies, cluster.external_host()
        self.web = cluster.pod("node1", "shop", "web", {"app": "web"})
        self.client, self.stranger = (cluster.pod("node2", "shop", app, {"app": app}) for app in ("client", "stranger"))
        self.policies = WEB + "---" + OUTSIDE % {"host": self.host.ipv4}

    async def cilia(self, *words: str) -> "subprocess.CompletedProcess[str]":
        return await asyncio.to_thread(self._policies.cilia, *words)

    async def shows(self, text: str) -> bool:
        return text in (await self.cilia("status")).stdout

    async def settle(self) -> None:
        await wait_until(lambda: self.shows("2 stored"))
        done = await self.cilia("status", "--wait", "--timeout", "60")
        assert done.returncode == 0, done.stdout

    def empty_etcd(self) -> None:
        self.cluster.kill("etcd")
        shutil.rmtree(data_directory(self.cluster))
        self.cluster.start("etcd")

    def while_stopped(self, lose_data: Callable[[], None], *others: str) -> None:
        """Stop all components and some other processes, lose etcd's data, and start them."""
        names = [*others, *(name for name in self.cluster.state.processes if name.startswith("service/"))]
        for name in names:
            self.cluster.kill(name)
        lose_data()
        for name in names:
            self.cluster.start(name, wait=False)

    @asynccontextmanager
    async def protected(self, *further: str) -> AsyncIterator[None]:
        """Check that the client loses no connection in the block, and the stranger makes none."""
        addresses, leaks = (self.web.ipv4, self.host.ipv4, *further), list[str]()

        async def intrude(address: str) -> None:
            while not await reaches_tcp(self.stranger, address, PORT, seconds=0.05):
                continue
            leaks.append(address)

        async with AsyncExitStack() as stack:
            for server in (self.web, self.host):
                await stack.enter_async_context(await serve_tcp(server, PORT))
            await self.settle()
            await wait_until(lambda: reaches_tcp(self.client, addresses[-1], PORT))
            streams = {each: steady_connections(self.client, each, PORT, per_second=20) for each in addresses}
            tallies = {each: await stack.enter_async_context(stream) for each, stream in streams.items()}
            for address in addresses:
                stack.callback(asyncio.create_task(intrude(address)).cancel)
            yield
        assert not leaks
        assert all(each.sent and not each.lost for each in tallies.values()), (tallies, count_drops(self.cluster))


@contextmanager
def watching(cluster: LocalCluster, directory: Path) -> Iterator[None]:
    command = ("--cluster", cluster.layout.name, "policy", "watch", "--owner", "git", str(directory))
    with subprocess.Popen([sys.executable, "-m", "cilia.cli.commands.cli", *command]) as watcher:
        try:
            yield
        finally:
            watcher.kill()


async def test_encrypted_nodes_keep_policy_after_etcd_loss_until_policy_files_are_reread(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    assert policies.cilia("encrypt", "enable").returncode == 0
    save_snapshot(cluster, tmp_path / "backup")
    shop = Shop(cluster, policies)
    (tmp_path / "shop.yaml").write_text(shop.policies)
    async with AsyncExitStack() as watcher:
        watcher.enter_context(watching(cluster, tmp_path))
        async with shop.protected():
            await asyncio.to_thread(shop.while_stopped, lambda: restore_snapshot(cluster, tmp_path / "backup"))
            await shop.settle()
            await watcher.aclose()
            await asyncio.to_thread(shop.while_stopped, shop.empty_etcd, "agent/node1")
            await wait_until(lambda: shop.shows("cilia recovery skip directory/git"))
            await wait_while(lambda: shop.shows("waiting for node"))
            with watching(cluster, tmp_path):
                await shop.settle()
    await asyncio.to_thread(shop.empty_etcd)
    await wait_until(lambda: shop.shows("waiting for directory/git"))
    assert "directory/git" in (await shop.cilia("recovery", "skip", "git")).stderr
    assert (await shop.cilia("recovery", "skip", "directory/git")).returncode == 0
    assert (await shop.cilia("status", "--wait")).returncode == 0


async def test_applied_services_serve_after_etcd_loss_until_all_are_applied_again(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    shop, ports = Shop(cluster, policies), [{"port": PORT}]
    addresses = {"first": "10.96.0.81", "second": "10.96.0.82"}
    (tmp_path / "policies.yaml").write_text(shop.policies)
    for name, address in addresses.items():
        body = manifests.service(name, type=None, ipFamilyPolicy=None, ports=ports, clusterIP=address)
        (tmp_path / f"{name}.yaml").write_text(yaml.safe_dump(body))
    assert (await shop.cilia("apply", "-f", str(tmp_path), "--wait")).returncode == 0
    async with shop.protected(*addresses.values()):
        await asyncio.to_thread(shop.while_stopped, shop.empty_etcd, "agent/node2")
        await wait_until(lambda: shop.shows("applied-services"))
        for name in ("policies", "second"):
            assert (await shop.cilia("apply", "-f", str(tmp_path / f"{name}.yaml"))).returncode == 0
        await wait_until(lambda: shop.shows("Service (1 of 2)"))
        assert (await shop.cilia("status", "--wait", "--timeout", "5")).returncode
        assert (await shop.cilia("apply", "-f", str(tmp_path / "first.yaml"))).returncode == 0
        await shop.settle()
    assert (await shop.cilia("delete", "-f", str(tmp_path))).returncode == 0


async def test_nodes_keep_policy_after_etcd_loss_until_api_server_resync(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    """It comes last, because every later recovery of this cluster would wait for Kubernetes."""
    shop = Shop(cluster, policies)
    settings = {"CILIA_CLUSTER": cluster.layout.name, "CILIA_NATS_URLS": cluster.state.nats}
    settings |= {"CILIA_ETCD_ENDPOINTS": cluster.layout.etcd, "CILIA_API_KUBECONFIG": str(tmp_path / "kubeconfig")}
    with cluster.entered():
        async with start_double(tmp_path) as api, AsyncExitStack() as importer:
            backends = endpoint_slice(endpoint(shop.web.ipv4), ports=[{"name": "http", "port": PORT}])
            api.apply(*yaml.safe_load_all(shop.policies), service("web", CLUSTER_IP), backends)
            await importer.enter_async_context(start_service("kubernetes", settings, tmp_path / "first.log"))
            async with shop.protected(CLUSTER_IP):
                api.apply(service("another", "10.111.0.2"))
                await asyncio.to_thread(shop.empty_etcd)
                await shop.settle()

                await importer.aclose()
                await api.stop()
                await asyncio.to_thread(shop.while_stopped, shop.empty_etcd, "agent/node2")
                await importer.enter_async_context(start_service("kubernetes", settings, tmp_path / "second.log"))
                await wait_until(lambda: shop.shows("waiting for kubernetes"))
                await wait_while(lambda: shop.shows("waiting for node"))
                assert (await shop.cilia("policy", "wait", "--timeout", "1")).returncode == 3
                await api.start()
                await shop.settle()
            for name in ("web", "outside"):
                api.delete("CiliumNetworkPolicy", f"shop/{name}")
            for kind in ("Service", "EndpointSlice"):
                for key in api.all(kind):
                    api.delete(kind, key)
            await wait_until(lambda: shop.shows("0 stored"))
