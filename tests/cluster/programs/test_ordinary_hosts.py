"""nginx, curl and iperf3 on three nodes with stock sysctls, kube-proxy's rule and two NICs each."""

import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from cilia.abi.enums import DeviceRole
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import create_namespace
from cilia.contracts.services import SERVICES
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import NAMESPACE, PORT, TARGET_PORT, service
from laboratory.cluster import LocalCluster
from laboratory.faults import firewalls
from laboratory.partitions import partition
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.hosts.layouts import add_addresses, run, wait_for_role

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

NODES = ("node1", "node2", "node3")
PAGE = "0123456789" * 100_000
TIMED_OUT = 28
"""Exit code of curl."""
NGINX = """
daemon off; master_process off; pid {directory}/{name}.pid; error_log stderr; events {{}}
http {{
    access_log off;
    server {{
        listen {port}; listen [::]:{port}; root {directory};
        location /client {{ return 200 $remote_addr; }}
    }}
}}
"""
POLICY = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: web, namespace: {NAMESPACE}}}
spec:
  endpointSelector: {{matchLabels: {{app: web}}}}
  ingress:
    - fromEndpoints: [{{matchLabels: {{app: client}}}}]
    - fromEntities: [world]
      toPorts: [{{ports: [{{port: "{TARGET_PORT}", protocol: TCP}}]}}]
"""


def public_addresses(number):
    return f"192.0.2.{number}", f"2001:db8:2::{number}"


def add_public_network(cluster):
    """Give each node an eth1 with the default route; return the machine that is its gateway."""
    ipv4, ipv6 = public_addresses(100)
    outside = Machine(name="outside", ipv4=ipv4, ipv6=ipv6, network=cluster.layout.namespace("outside"))
    create_namespace(outside.network)
    run(outside, "link add br0 address 02:00:00:00:00:64 type bridge")
    add_addresses(outside, "br0", f"{ipv4}/24", f"{ipv6}/64")
    for number, node in enumerate(map(cluster.host, NODES), 1):
        run(outside, f"link add {node.name} type veth peer name eth1 netns {node.network}")
        run(outside, f"link set {node.name} master br0 up")
        add_addresses(node, "eth1", *map("{}/{}".format, public_addresses(number), (24, 64)))
        run(node, *(f"route replace default via {gateway}" for gateway in outside.addresses))
        firewalls.set_firewall(node.network, firewalls.KUBE_PROXY)
        wait_for_role(cluster, node, "eth1", DeviceRole.UPLINK)
    return outside


@pytest.fixture(params=["overlay", "native"])
def cluster(request):
    settings = {"routing": request.param, "health-period-seconds": "1"}
    started = LocalCluster.up(f"programs-{os.getpid()}", nodes=len(NODES), agent_settings=settings, forks=True)
    yield started
    started.down()


def command_in(machine, *command):
    return ["nsenter", f"--net={netns_path(machine.network)}", *map(str, command)]


@pytest.fixture
def start(cluster):
    """A function that runs a server on a machine until the end of the test."""
    with ExitStack() as servers:

        def run_server(machine, *command):
            process = servers.enter_context(subprocess.Popen(command_in(machine, *command), stdout=subprocess.DEVNULL))
            servers.callback(process.kill)

        yield run_server


def curl(client, address, port, path="", seconds=20):
    """Return the body of the answer, or curl's exit code."""
    url = f"http://[{address}]:{port}/{path}" if ":" in address else f"http://{address}:{port}/{path}"
    command = command_in(client, "curl", "-sf", "--noproxy", "*", "--max-time", seconds, url)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode or done.stdout


def iperf(client, address, *options):
    """Return the bytes that arrived in one second; 0 if there was no connection."""
    command = command_in(client, "iperf3", "-J", "-t1", "--connect-timeout", 2000, "-c", address, *options)
    report = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    return 0 if "error" in report else report["end"]["sum_received"]["bytes"]


def status(cluster):
    return Policies(cluster).cilia("status").stdout


def probes_of_the_forwarding_path_pass(cluster):
    agents = json.loads(Policies(cluster).cilia("status", "-o", "json").stdout)["agents"]
    peers = [(peer["state"], peer["endpoint_probed"]) for agent in agents for peer in agent["health"]["peers"]]
    return peers == [("reachable", True)] * len(NODES) * (len(NODES) - 1)


def test_policy_is_enforced_on_hosts_with_default_sysctls_and_two_nics(cluster, start, tmp_path):
    outside = add_public_network(cluster)
    client, stranger = (cluster.pod("node1", NAMESPACE, app, {"app": app}) for app in ("client", "stranger"))
    web = [cluster.pod(node, NAMESPACE, f"web-{node}", {"app": "web"}) for node in NODES[1:]]
    (tmp_path / "index.html").write_text(PAGE)
    for server in (*web, outside):
        configuration = tmp_path / f"{server.network}.conf"
        configuration.write_text(NGINX.format(directory=tmp_path, name=server.network, port=TARGET_PORT))
        start(server, "nginx", "-e", "stderr", "-c", configuration)
        start(server, "iperf3", "--server")
        block_until(lambda server=server: curl(server, "127.0.0.1", TARGET_PORT) == PAGE)
    Services(cluster).apply(service(type="NodePort"))
    row = Services(cluster).read(SERVICES)[f"{NAMESPACE}/web"]
    node_port = next(port.node_port for port in row.ports if port.name == "tcp")
    inside = [(address, TARGET_PORT) for pod in web for address in pod.addresses]
    inside += [(address, PORT) for address in row.cluster_ips]
    assert {curl(stranger, *target) for target in inside} == {PAGE}

    Policies(cluster).apply(POLICY)
    assert {curl(client, *target) for target in inside} == {PAGE}
    assert {curl(stranger, *target, seconds=1) for target in inside} == {TIMED_OUT}
    for number in range(1, len(NODES) + 1):
        assert {curl(outside, address, node_port) for address in public_addresses(number)} == {PAGE}
    assert tuple(curl(client, each, TARGET_PORT, "client") for each in outside.addresses) == public_addresses(1)
    for server in (web[0], outside):
        assert iperf(client, server.ipv4) > len(PAGE)
        block_until(lambda server=server: iperf(client, server.ipv6, "--reverse") > len(PAGE))  # it restarts
    assert iperf(stranger, web[0].ipv4) == 0
    block_until(lambda: probes_of_the_forwarding_path_pass(cluster), seconds=60)
    assert status(cluster).startswith("OK")

    with partition(cluster, "node1", "node3"):
        block_until(lambda: "can't reach" in status(cluster), seconds=60)
    block_until(lambda: status(cluster).startswith("OK"), seconds=60)
    assert {curl(client, *target) for target in inside} == {PAGE}
