"""Runs the chart's server pods on loopback addresses. The test acts as scheduler and kubelet."""

import asyncio
import json
from contextlib import ExitStack

import msgspec
import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.contracts.keys import Keys
from cilia.contracts.servers import SERVERS_CONFIG_MAP, SERVERS_FILE, Servers
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.programs.servers import free_port
from services.kubernetes.manager.leader import DESIRED_REPLICAS
from tests.kubernetes.installation.chart import render
from tests.kubernetes.installation.pods import Host

PORT_NAMES = ("nats", "natsRoutes", "natsMonitor", "issuer", "etcd", "etcdPeers", "etcdMetrics")
SAVED, UNSAVED = Keys("local").encryption, Keys("local").flow_summary


class Installation:
    def __init__(self, apiserver, directory, stack):
        self.apiserver, self._directory, self._stack = apiserver, directory, stack
        self.ports = {name: free_port() for name in PORT_NAMES}
        given = {"apiServers": [apiserver.url], "ports": self.ports, "issuer": {"port": free_port()}}
        self.objects = render(apiserver, given | {"etcd": {"rebuildSeconds": 1}})
        apiserver.apply(*self.objects.values())
        self._kubeconfig = str(apiserver.kubeconfig_for(NAMESPACE, "cilia-issuer"))

    def kubectl(self, *words):
        return self.apiserver.kubectl(f"--namespace={NAMESPACE}", *words)

    def set_status(self, name, **status):
        self.kubectl("patch", name, "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))

    def add_node(self, number):
        host = Host(f"node{number}", f"127.0.0.{number}", self._directory / str(number), self.apiserver)
        self._stack.enter_context(host.processes)
        (host.root / "etcd/data").mkdir(0o700, parents=True)
        metadata = {"name": host.name, "labels": {"kubernetes.io/os": "linux"}}
        status = {"addresses": [{"type": "InternalIP", "address": host.address}]}
        self.apiserver.apply({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})
        return host

    def schedule(self, host, workload="Deployment/cilia-server"):
        template, name = self.objects[workload]["spec"]["template"], f"{workload.partition('/')[2]}-{host.name}"
        metadata = template["metadata"] | {"name": name, "namespace": NAMESPACE}
        spec = template["spec"] | {"nodeName": host.name}
        self.apiserver.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
        return name

    def start(self, host, pod):
        spec = json.loads(self.kubectl("get", "pod", pod, "-o", "json"))["spec"]
        containers = {each["name"]: each for each in (*spec["initContainers"], *spec["containers"])}
        self.set_status(f"pod/{pod}", phase="Running", hostIP=host.address, hostIPs=[{"ip": host.address}])
        # All connections come from 127.0.0.1, and not from the address in the peer's certificate.
        host.run(containers["etcd"], ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION="true")
        host.run(containers["nats"])
        host.run(
            containers["manager"],
            CILIA_REPLICA=pod,
            CILIA_API_KUBECONFIG=self._kubeconfig,
            CILIA_DIRECTORY=str(host.root / "pki"),
            CILIA_STATE_DIRECTORY=str(host.root / "etcd/data"),
            CILIA_NATS_MONITOR=f"{host.address}:{self.ports['natsMonitor']}",
        )

    async def wait_for_voter(self, host, *, after=""):
        async with asyncio.timeout(180):
            while True:
                if text := self.kubectl("get", "configmap", SERVERS_CONFIG_MAP, "--ignore-not-found", "-o", "json"):
                    servers = msgspec.json.decode(json.loads(text)["data"][SERVERS_FILE], type=Servers)
                    if servers.etcd == (f"{host.address}:{self.ports['etcd']}",) and servers.epoch != after:
                        return servers
                await asyncio.sleep(1)

    def connect(self, host, servers, seconds=30):
        endpoint = f"{host.address}:{self.ports['etcd']}"
        config = EtcdConfig(endpoints=(endpoint,), tls=host.root / "pki/keeper", server_name=servers.server_name)
        return connect_kvstore(config, timeout_seconds=seconds)


@pytest.fixture
def installation(apiserver, tmp_path):
    with ExitStack() as stack:
        yield Installation(apiserver, tmp_path, stack)


@pytest.mark.timeout(600)
async def test_manager_rescues_adopts_and_rebuilds_etcd_with_exactly_its_rbac_verbs(installation):
    first, second = installation.add_node(1), installation.add_node(2)
    installation.schedule(first, "DaemonSet/cilia-agent")
    installation.start(first, pod := installation.schedule(first))
    founded = await installation.wait_for_voter(first)
    async with installation.connect(first, founded) as etcd:
        await etcd.put(SAVED, b"{}")
        await etcd.put(UNSAVED, b"{}")

    # The pod ends without a hand-over, its successor starts elsewhere, and the record is lost.
    installation.kubectl("wait", "--for=create", "secret/cilia-etcd-members", "--timeout=120s")
    first.processes.close()
    installation.kubectl("delete", f"pod/{pod}", f"configmap/{SERVERS_CONFIG_MAP}", "--force")
    installation.start(second, installation.schedule(second))
    installation.kubectl("wait", "--for=create", "pod/cilia-rescue-127-0-0-1", "--timeout=120s")
    installation.start(first, "cilia-rescue-127-0-0-1")
    adopted = await installation.wait_for_voter(second, after=founded.epoch)
    async with installation.connect(second, adopted) as etcd:
        assert await etcd.get(UNSAVED)
    installation.kubectl("wait", "--for=jsonpath={.metadata.deletionTimestamp}", "pod/cilia-rescue-127-0-0-1")

    first.processes.close()
    second.processes.close()
    installation.set_status(f"node/{second.name}", conditions=[{"type": "Ready", "status": "Unknown"}])
    third = installation.add_node(3)
    installation.start(third, installation.schedule(third))
    rebuilt = await installation.wait_for_voter(third, after=adopted.epoch)
    async with installation.connect(third, rebuilt) as etcd:
        assert await etcd.get(SAVED)
        assert not await etcd.get(UNSAVED)
    with pytest.raises(Unavailable):
        async with installation.connect(third, adopted, seconds=0):
            pass

    spec = json.loads(installation.kubectl("get", "deployment/cilia-server", "-o", "json"))["spec"]
    metadata = {"name": "stalled", "namespace": NAMESPACE, "annotations": {DESIRED_REPLICAS: "9"}}
    metadata["labels"] = spec["template"]["metadata"]["labels"]
    spec = {key: spec[key] for key in ("replicas", "selector", "template")}
    installation.apiserver.apply({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": metadata, "spec": spec})
    path = DESIRED_REPLICAS.replace(".", r"\.")
    corrected = f"--for=jsonpath={{.metadata.annotations.{path}}}={spec['replicas']}"
    installation.kubectl("wait", corrected, "replicaset/stalled", "--timeout=120s")

    events = [each for each in installation.apiserver.audit() if each["user"]["username"].endswith(":cilia-issuer")]
    assert not [each["requestURI"] for each in events if each.get("responseStatus", {}).get("code") == 403]
    used = {(each["objectRef"]["resource"], each["verb"]) for each in events}
    rules = installation.objects["Role/cilia-manager"]["rules"]
    assert {(rule["resources"][0].partition("/")[0], verb) for rule in rules for verb in rule["verbs"]} <= used
