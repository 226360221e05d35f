"""Tests the CNI plugin, as the agent installs it, with real container runtimes."""

import asyncio
import json
import re
import shutil
import subprocess
import threading
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.runtime.net.netns import inside
from laboratory.policies import Policies
from laboratory.runtimes.containerd import Containerd
from laboratory.runtimes.image import IMAGE
from laboratory.runtimes.plugin import DEBIANS
from laboratory.runtimes.podman import Podman
from laboratory.traffic.attempts import reaches_icmp, reaches_tcp
from laboratory.traffic.bulk_transfer import transfer
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import block_until, wait_until
from services.agent.base.datapath.netlink.rates import BURST_SECONDS
from tests.cluster.cni.conftest import NODE
from tests.cluster.cni.node import endpoints, holdings
from tests.cluster.lookups import look_up

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

ALTERS_CLUSTER = True
PORT = 8080
"""Variable with the number of pods that come and go."""
NAMES = {"names-enabled": "true", "names-upstreams": "none"}
ROOT = Path(__file__).parents[3]
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: db, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: db}}
  ingress: [{fromEndpoints: [{matchLabels: {app: web}}]}]
"""


BLOCKS = re.findall(r"```(\w+)\n(.*?)```", (ROOT / "docs/getting-started/containers.md").read_text(), re.DOTALL)
AGENT, PODMAN = (text for language, text in BLOCKS if language == "toml")
"""Settings as the documentation has them."""
(NETWORK,) = (json.loads(text) for language, text in BLOCKS if language == "json")


class Installed(NamedTuple):
    """Directories of the plugins and their configurations."""

    programs: Path
    networks: Path
    hooks: Path


def needs(*programs: str) -> None:
    """Fail a test whose programs are not installed."""
    missing = [program for program in programs if shutil.which(program) is None]
    if missing:
        pytest.fail(f"not installed: {', '.join(missing)}; run 'tools/bootstrap runtimes'")


@pytest.fixture(scope="module")
def installed(shared_cluster: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Installed:
    """Have the agent install the plugin as documented, but for the directories."""
    if not (DEBIANS / "loopback").exists():
        pytest.fail("not installed: containernetworking-plugins; run 'tools/bootstrap runtimes'")
    directory = tmp_path_factory.mktemp("cni")
    found = Installed(directory / "bin", directory / "net.d", directory / "hooks.d")
    found.programs.mkdir()
    for program in DEBIANS.iterdir():
        (found.programs / program.name).symlink_to(program)
    config = tomllib.loads(AGENT)["cni"]
    file = found.networks / Path(config["configuration"]).name
    settings = {**config, "configuration": file, "programs": found.programs, "hooks": found.hooks}
    settings["chained"] = ",".join(settings["chained"])
    shared_cluster.restart(
        f"agent/{NODE}", settings={f"cni-{name}": str(value) for name, value in settings.items()} | NAMES
    )
    block_until(file.exists)
    return found


@pytest.fixture(scope="module")
def podman(
    shared_cluster: LocalCluster, installed: Installed, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Podman]:
    needs("podman", "runc", "conmon", "iptables")
    network = shared_cluster.layout.namespace(NODE)
    running = Podman(tmp_path_factory.mktemp("podman"), network, **installed._asdict(), settings=PODMAN)
    yield running
    running.close()


@pytest.fixture(scope="module")
def containerd(
    shared_cluster: LocalCluster, installed: Installed, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Containerd]:
    needs("containerd", "runc", "ctr")
    running = Containerd(
        tmp_path_factory.mktemp("containerd"), shared_cluster.layout.namespace(NODE), **installed._asdict()
    )
    yield running
    running.close()


def container(cluster: LocalCluster, name: str) -> Machine:
    """Return a runtime's container by the name of its endpoint."""
    (found,) = [each for each in endpoints(cluster, NODE) if each.name == name and each.state == "ready"]
    return Machine(name=name, ipv4=found.ipv4, ipv6=found.ipv6, network=found.netns)


async def test_podman_containers_connect_and_are_cleaned_up(cluster: LocalCluster, podman: Podman) -> None:
    before = holdings(cluster, NODE)
    other = cluster.pod("node2", "shop", "web", {"app": "web"})
    podman.run("Front_End", "-p", f"{PORT}:80")
    podman.run("cache")
    front, cache = container(cluster, "front-end"), container(cluster, "cache")
    for address in (front.ipv4, front.ipv6, other.ipv4):
        assert await reaches_icmp(cache, address)
    async with echoing([front], tcp=(80,)):
        assert await reaches_tcp(cluster.host("node2"), cluster.host(NODE).ipv4, PORT)
    podman("restart", "-t", "0", "Front_End")
    assert await reaches_icmp(container(cluster, "front-end"), cache.ipv4)
    podman("rm", "-af", "-t", "0")
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def test_podman_containers_get_labels_from_their_network(
    cluster: LocalCluster, installed: Installed, podman: Podman
) -> None:
    (plugin,) = NETWORK["plugins"]
    plugin |= {"socket": str(cluster.layout.agent_socket(NODE).with_suffix(".cni"))}
    (installed.networks / "10-db.conflist").write_text(json.dumps(NETWORK))
    podman.run("database", "--network", "db")
    (found,) = endpoints(cluster, NODE)
    assert (found.namespace, found.name, "k8s:app=db" in found.labels) == ("shop", "database", True)
    podman("rm", "-af", "-t", "0")
    await wait_until(lambda: endpoints(cluster, NODE) == ())


@pytest.mark.parametrize("network", ["cilia", "none"])
async def test_annotations_give_podmans_containers_labels_before_they_start(
    cluster: LocalCluster, policies: Policies, podman: Podman, network: str
) -> None:
    """With ``none`` no CNI plugin is called, as with netavark."""
    before = holdings(cluster, NODE)
    policies.apply(POLICY)
    for app in ("db", "web", "spy"):
        described = {"namespace": "shop", "name": app, "labels": f"app={app}"}
        annotations = [f"--annotation=cilia.io/{key}={value}" for key, value in described.items()]
        podman.run(app, "--network", network, *annotations)
    for _ in range(2):
        machines = {app: container(cluster, app) for app in ("db", "web", "spy")}
        reached = {app: await reaches_icmp(machines[app], machines["db"].ipv4) for app in ("web", "spy")}
        assert reached == {"web": True, "spy": False}
        podman("restart", "-t", "0", "web", "db")
    podman("rm", "-af", "-t", "0")
    await wait_until(lambda: holdings(cluster, NODE) == before)


@pytest.mark.parametrize("network", ["cilia", "none"])
def test_image_metadata_cannot_set_podman_container_identity(
    cluster: LocalCluster, podman: Podman, tmp_path: Path, network: str
) -> None:
    (tmp_path / "Containerfile").write_text(f"FROM {IMAGE}\n")
    claims = [
        f"--annotation=cilia.io/{key}={value}" for key, value in {"namespace": "bank", "labels": "app=db"}.items()
    ]
    podman("build", *claims, "--tag", "sly", str(tmp_path))
    with suppress(subprocess.CalledProcessError):  # podman from 4.6 on doesn't hand them on
        podman("run", "-d", "--network", network, "sly")
    assert [each.name for each in endpoints(cluster, NODE) if each.namespace == "bank"] == []
    podman("rm", "-af", "-t", "0")


def resolv_conf(podman: Podman, name: str) -> str:
    return Path(f"/proc/{podman('inspect', '-f', '{{.State.Pid}}', name).strip()}/root/etc/resolv.conf").read_text()


@pytest.mark.parametrize(
    ("namespace", "options"),
    [
        ("default", "--network-alias=db"),
        ("shop", "--annotation=cilia.io/namespace=shop --annotation=cilia.io/labels=app=db"),
        ("shop", "--annotation=cilia.io/namespace=shop --annotation=cilia.io/labels=app=db --network=none --read-only"),
    ],
)
def test_podmans_containers_find_each_other_by_name(
    cluster: LocalCluster, podman: Podman, tmp_path: Path, namespace: str, options: str
) -> None:
    subprocess.run(["cc", "-static", ROOT / "laboratory/runtimes/resolve.c", "-o", tmp_path / "resolve"], check=True)
    probe = cluster.pod(NODE, "lab", "probe", {})
    for name in ("first", "second"):
        podman.run(name, f"--volume={tmp_path}:/tools", *options.split())
    for _ in range(2):
        block_until(lambda: len(endpoints(cluster, NODE)) == 3)
        found = sorted(each.ipv4 for each in endpoints(cluster, NODE) if each.name != "probe")
        block_until(lambda found=found: look_up(probe, f"db.{namespace}.pod.cluster.local") == found)
        assert sorted(podman("exec", "first", "/tools/resolve", "db").split()) == found
        podman("restart", "-t", "0", "first")
    podman("rm", "-af", "-t", "0")
    block_until(lambda: len(endpoints(cluster, NODE)) == 1)


def test_a_podman_container_keeps_the_dns_servers_that_its_owner_chose(
    cluster: LocalCluster, podman: Podman, tmp_path: Path
) -> None:
    (own := tmp_path / "resolv.conf").write_text("nameserver 127.0.0.9\n")
    for options in (["--dns=127.0.0.9"], ["--network=none", f"--volume={own}:/etc/resolv.conf"]):
        podman.run("own", "--annotation=cilia.io/namespace=shop", *options)
        assert re.findall("nameserver (.*)", resolv_conf(podman, "own")) == ["127.0.0.9"]
        podman("rm", "-af", "-t", "0")
    block_until(lambda: not endpoints(cluster, NODE))


async def test_containers_on_other_networks_are_reported_as_unprotected(
    cluster: LocalCluster, policies: Policies, installed: Installed, podman: Podman
) -> None:
    """Such as those of podman with netavark, or older than the agent."""
    bridge = {"type": "bridge", "bridge": "cni-foreign", "ipam": {"type": "host-local", "subnet": "10.99.0.0/24"}}
    network = {"cniVersion": "0.4.0", "name": "foreign", "plugins": [bridge]}
    (installed.networks / "30-foreign.conflist").write_text(json.dumps(network))

    def named() -> list[str]:
        lines = policies.cilia("status").stdout.splitlines()
        return re.findall(r"node1 +WARNING +not protected: container (\w+) \(pause\) by veth", "\n".join(lines))

    podman.run("ours")
    with pytest.raises(subprocess.CalledProcessError) as refused:
        podman.run("torn", "--network", "foreign", "--annotation", "cilia.io/labels=app=web")
    assert "use '--network none'" in refused.value.stderr
    podman("rm", "torn")
    podman.run("stranger", "--network", "foreign")
    stranger = podman("inspect", "-f", "{{.Id}}", "stranger")
    await wait_until(lambda: named() == [stranger[:12]])
    podman("rm", "-af", "-t", "0")
    await wait_until(lambda: named() == [])
    with inside(netns_path(cluster.layout.namespace(NODE))):
        subprocess.run(["ip", "link", "delete", "cni-foreign"], check=True)


async def test_cni_plugin_works_chained_with_other_plugins(
    cluster: LocalCluster, installed: Installed, podman: Podman
) -> None:
    before, (ours,) = holdings(cluster, NODE), NETWORK["plugins"]
    ours = {**ours, "socket": str(cluster.layout.agent_socket(NODE).with_suffix(".cni"))}
    tuning = {"type": "tuning", "sysctl": {"net.core.somaxconn": "500"}}
    network = {"cniVersion": "0.4.0", "name": "tuned", "plugins": [{"type": "loopback"}, ours, tuning]}
    (installed.networks / "20-tuned.conflist").write_text(json.dumps(network))
    podman.run("tuned", "--network", "tuned")
    other = cluster.pod("node2", "shop", "web", {"app": "web"})
    assert await reaches_icmp(container(cluster, "tuned"), other.ipv4)
    podman("rm", "-af", "-t", "0")
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def test_podman_can_remove_but_not_create_containers_while_agent_is_down(
    cluster: LocalCluster, podman: Podman
) -> None:
    before = holdings(cluster, NODE)
    podman.run("old")
    cluster.kill(f"agent/{NODE}")
    with pytest.raises(subprocess.CalledProcessError) as refused:
        podman.run("new")
    assert "cilia-agent on this node is not running, or does not respond" in refused.value.stderr
    podman("rm", "-af", "-t", "0")
    cluster.start(f"agent/{NODE}")
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def test_containerd_pods_get_policy_matching_their_labels(
    cluster: LocalCluster, policies: Policies, containerd: Containerd
) -> None:
    before = holdings(cluster, NODE)
    policies.apply(POLICY)
    pods = {app: containerd.run_pod("shop", app, {"cilia.io/labels": f"app={app}"}) for app in ("db", "web", "spy")}
    machines = {app: container(cluster, app) for app in pods}
    assert containerd.address(pods["db"]) == machines["db"].ipv4
    reached = {app: await reaches_icmp(machines[app], machines["db"].ipv4) for app in ("web", "spy")}
    assert reached == {"web": True, "spy": False}
    for sandbox in pods.values():
        containerd.remove_pod(sandbox)
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def test_containerd_pods_get_bandwidth_limit_from_annotations(
    cluster: LocalCluster, containerd: Containerd
) -> None:
    rates = {f"kubernetes.io/{way}-bandwidth": "20M" for way in ("ingress", "egress")}
    sandbox, other = containerd.run_pod("shop", "slow", rates), cluster.pod(NODE, "shop", "web", {"app": "web"})
    slow = container(cluster, "slow")
    for sender, receiver in ((slow, other), (other, slow)):
        sent = await transfer(sender, receiver, receiver.ipv4, PORT, megabytes=2)
        assert sent.bytes_received <= 20_000_000 / 8 * (sent.seconds + BURST_SECONDS)
    containerd.remove_pod(sandbox)


async def test_concurrent_containerd_pods_leak_no_state(cluster: LocalCluster, containerd: Containerd) -> None:
    before, count = holdings(cluster, NODE), 200

    def live(number: int) -> str:
        sandbox = containerd.run_pod("shop", f"p{number}", {"cilia.io/labels": f"app=a{number % 5}"})
        address = containerd.address(sandbox)
        containerd.remove_pod(sandbox)
        return address

    with ThreadPoolExecutor(8) as threads:
        addresses = await asyncio.to_thread(lambda: list(threads.map(live, range(count))))
    assert all(addresses)
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def one_more(of: list[str]) -> None:
    """Wait until a list has grown."""
    known = len(of)
    await wait_until(lambda: len(of) > known)


async def test_pods_never_fall_back_to_other_cni_during_agent_restart(
    cluster: LocalCluster, installed: Installed, containerd: Containerd
) -> None:
    """Runtimes take the first configuration that there is (cilia/cilia#14838)."""
    bridge = {"type": "bridge", "bridge": "cni-other", "ipam": {"type": "host-local", "subnet": "10.98.0.0/24"}}
    other = installed.networks / "90-other.conflist"
    other.write_text(json.dumps({"cniVersion": "0.4.0", "name": "other", "plugins": [bridge]}))
    before, is_over, addresses, refusals = holdings(cluster, NODE), threading.Event(), list[str](), list[str]()

    def come_and_go() -> None:
        while not is_over.is_set():
            try:
                sandbox = containerd.run_pod("shop", f"p{len(addresses) + len(refusals)}")
            except grpc.RpcError as error:
                refusals.append(str(error))
                continue
            addresses.append(containerd.address(sandbox))
            containerd.remove_pod(sandbox)

    coming = asyncio.create_task(asyncio.to_thread(come_and_go))
    try:
        for _ in range(3):
            await one_more(addresses)
            cluster.kill(f"agent/{NODE}")
            await one_more(refusals)
            await asyncio.to_thread(cluster.start, f"agent/{NODE}")
    finally:
        is_over.set()
        await coming
        other.unlink()
    assert [address for address in addresses if not address.startswith("10.244.")] == []
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def test_new_pod_sandbox_survives_removal_of_old_sandbox(cluster: LocalCluster, containerd: Containerd) -> None:
    old = containerd.run_pod("shop", "db-0")
    new = containerd.run_pod("shop", "db-0", attempt=1)
    containerd.remove_pod(old)
    await wait_until(lambda: len(endpoints(cluster, NODE)) == 1)
    assert container(cluster, "db-0").ipv4 == containerd.address(new)
    containerd.remove_pod(new)
