"""The soak's two clusters, with their pods, servers and objects."""

import json
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

from msgspec.structs import replace

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.external_host import create_external_host
from cilia.cli.localcluster.namespaces import delete_namespace, ip
from cilia.cli.localcluster.pod import create_pod
from cilia.contracts.services import SERVICES
from cilia.runtime.errors import Failure
from laboratory.balancing.control import Services, text_of
from laboratory.bgp.fabric import Fabric
from laboratory.cluster import CLOUD_LABELS, LocalCluster
from laboratory.dns.manifests import SERVER_LABELS, SERVER_NAMESPACE
from laboratory.dns.servers import dnsmasq
from laboratory.egress.client_log import ClientLog
from laboratory.egress.manifests import ENABLED
from laboratory.policies import Policies
from laboratory.programs.envoy import envoy_path
from tests.chaos.journal import Violation
from tests.chaos.world import Fact
from tests.cluster.host_firewall.scene import at
from tests.soak.hosts import make_unfriendly
from tests.soak.manifests import PARTNER, SWITCHES
from tests.soak.parts import WEST
from tests.soak.servers import serving

FIREWALL = {"host-firewall": "true"}
SETTINGS = {
    "identity": {"gc-seconds": "5"},
    "loadbalancer": ENABLED,
    "recorder": {"distinct-flows": "300"},
}
"""Small limits and intervals, so that a run sees bounded things reach their bounds."""
SHARED_FORM = {"shared-form-identities": "0", "flat-form-seconds": "10"}
"""East begins with the shared form of resolved policy. West keeps the flat form."""
AGENT_SETTINGS = {"distinct-flows": "200", "labels": CLOUD_LABELS, **ENABLED, **FIREWALL}
COMPACTION = "--auto-compaction-retention=1m"
"""For etcd's restarts. It counts from its start, and the faults rarely leave it 10 minutes."""
HEALING_SECONDS = 120
PODS = {
    "client": ("node1", {"app": "client", "role": "friend"}),
    "stranger": ("node1", {"app": "stranger", "role": "foe"}),
    "crawler": ("node1", {"app": "crawler"}),
    "api": ("node2", {"app": "api"}),
    "web-node2": ("node2", {"app": "web"}),
    "web-node3": ("node3", {"app": "web"}),
    "dns": ("node3", {"app": "dns", **SERVER_LABELS}),
    "remote": (WEST, {"app": "remote"}),
    "guest": (WEST, {"app": "client", "role": "friend"}),
}
"""The lasting pods, with their nodes and labels."""


class CommandFailed(Failure):
    """``cilia`` exited with an error."""


def retry(action):
    """Repeat an action that a fault may keep from succeeding, and return its result."""
    deadline = time.monotonic() + 2 * HEALING_SECONDS
    while True:
        try:
            return action()
        except Failure as failure:
            if time.monotonic() > deadline:
                raise Violation(f"still failing after {2 * HEALING_SECONDS} s: {failure}") from failure
        time.sleep(1)


class Site(ExitStack):
    """East, with three nodes, a router and an external host, and west with one node.

    Attributes:
        addresses: The addresses of the servers that are no pods, by name.
        switches: Whether each of SWITCHES may be open.
        trusted: File of the certificates that the gateway may have.
        replacements: How often each node was replaced, by cluster and name.
        settings: Flags with which processes of east start, in addition to their first ones.
    """

    def __init__(self, oracle, journal):
        super().__init__()
        self.oracle, self.journal = oracle, journal
        self.switches = {name: Fact(False) for name in SWITCHES}
        self.pods, self.addresses, self._servers, self._created = {}, {}, {}, 0
        self.replacements = Counter()
        self.settings = {}

    def start_clusters(self, routing):
        """node1 gets no Envoy, so that the gateway's replicas are always on the other two nodes."""
        others = (each for each in os.get_exec_path() if not shutil.which("envoy", path=each))
        self._prefixes = {"agent/node1": ("env", f"PATH={os.pathsep.join(others)}")}
        os.environ["PATH"] = f"{envoy_path().parent}{os.pathsep}{os.environ['PATH']}"
        self.east = self._start_cluster("east", 3, routing, None)
        self.west = self._start_cluster("west", 1, routing, self.east)
        self.clusters, layout = (self.east, self.west), self.east.layout
        self.trusted = layout.directory / "trusted.pem"
        self.callback(self._stop_servers)
        etcd = self.east.process("etcd")
        self.east.state.processes["etcd"] = replace(etcd, command=(*etcd.command, COMPACTION))
        self.east.kill("agent/node1")
        self.start("agent/node1")
        create_external_host(layout, self.east.state.nodes)
        addresses = [f"addr add {PARTNER[0]}/32 dev eth0", f"addr add {PARTNER[1]}/128 dev eth0 nodad preferred_lft 0"]
        ip(f"-n {layout.external_host}", addresses)
        partner = at(*PARTNER)
        partner.network = layout.external_host
        self.partner_log = ClientLog(layout, partner)
        self.enter_context(serving(layout, self.east.external_host(), self.oracle))
        self.fabric = self.enter_context(closing(Fabric(self.east)))
        self.fabric.router.configure("remote-as external", "bfd 10 500 500", peers=self.fabric.ipv4)
        monitor = (sys.executable, "-m", "cilia.cli.commands.cli", "--cluster", layout.name, "monitor", "--drops")
        processes.start(layout, "drops", layout.hub, monitor)

    def _start_cluster(self, name, nodes, routing, beside):
        cluster = LocalCluster.up(
            f"{name}-{os.getpid()}",
            nodes=nodes,
            secure=True,
            can_mesh=True,
            beside=beside,
            agent_settings={"routing": routing, **AGENT_SETTINGS},
            service_settings=SETTINGS | {"policy": FIREWALL | (SHARED_FORM if name == "east" else {})},
            forks=True,
        )
        self.callback(cluster.down)
        cluster.start_mesh()
        for node in cluster.state.nodes:
            make_unfriendly(cluster, node.name)
        self.cilia("encrypt", "enable", "--nodes", "--no-wait", cluster=cluster)
        return cluster

    def locate(self, node):
        """Return a node's cluster, and its name there."""
        return (self.west, "node1") if node == WEST else (self.east, node)

    def cilia(self, *words, documents=(), cluster=None):
        """Run a command, by default on east, and return its output. Raises CommandFailed."""
        run = Policies(cluster or self.east).cilia(*words, text=text_of(*documents))
        if run.returncode:
            raise CommandFailed(f"cilia {' '.join(words)}: {run.stdout}{run.stderr}")
        return run.stdout

    def start(self, process, *, wait=False):
        prefix, settings = self._prefixes.get(process, ()), self.settings.get(process, {})
        self.east.start(process, wait=wait, prefix=prefix, settings=settings)

    def restart(self, process):
        self.east.kill(process)
        self.start(process, wait=True)

    def wait_until_healthy(self):
        """Wait until ``cilia status`` has no warning for either cluster."""
        self.wait_for(lambda: [problem for cluster in self.clusters for problem in _problems(cluster)])

    def wait_for(self, find_problems):
        """Wait until a function finds no problem. A long wait shows its reasons in the journal."""
        started, noted = time.monotonic(), 0
        while problems := find_problems():
            if (seconds := time.monotonic() - started) > HEALING_SECONDS:
                raise Violation(f"after {HEALING_SECONDS} s: {'; '.join(problems)}")
            if seconds > noted + 10:
                noted = seconds
                self.journal.note(f"  waiting: {'; '.join(problems)}")
            time.sleep(2)

    def read_addresses(self):
        rows = Services(self.east).read(SERVICES)
        self.addresses = {
            "web": rows["shop/web"].cluster_ips,
            "remote-service": rows["shop/remote"].cluster_ips,
            "node2": self.east.host("node2").addresses,
            "world": self.east.external_host().addresses,
            "partner": PARTNER,
        }

    def create_pod(self, node, name, labels, namespace="shop"):
        cluster, member = self.locate(node)
        return create_pod(cluster.layout, member, namespace, name, labels, {})

    def start_pod(self, name):
        """Start a new pod for one of PODS. A backend joins its Service once its server listens."""
        (node, labels), self._created = PODS[name], self._created + 1
        unique, namespace = f"{name}-{self._created}", SERVER_NAMESPACE if name == "dns" else "shop"
        pod = retry(lambda: self.create_pod(node, unique, labels, namespace))
        if name == "dns":
            records = [f"--address=/test/{each}" for each in PARTNER]
            self.serve(pod, dnsmasq(pod, pod.layout.log("dnsmasq"), "--local-ttl=5", *records))
        elif "role" not in labels and name != "crawler":
            self.serve(pod)
        if labels["app"] == "web":
            retry(lambda: pod.relabel(labels | {"ready": "true", "version": unique}))
        self.pods[name] = pod

    def list_crashes(self):
        """Return the tracebacks in all logs, which include those of the helper processes."""
        logs = (log for cluster in self.clusters for log in sorted(cluster.layout.directory.glob("logs/*")))
        return [f"{log} has a traceback" for log in logs if b"Traceback (most recent call last)" in log.read_bytes()]

    def keep_logs(self):
        """Copy the logs and the journal to a new directory, and return it."""
        kept = Path(tempfile.mkdtemp(prefix="cilia-soak-"))
        for name, cluster in zip(("east", "west"), self.clusters, strict=True):
            shutil.copytree(cluster.layout.directory / "logs", kept / name)
        (kept / "journal").write_text("\n".join(self.journal.lines))
        return kept

    def serve(self, machine, server=None):
        self._servers[machine.network] = stack = ExitStack()
        stack.enter_context(server or serving(self.east.layout, machine, self.oracle))

    def stop_serving(self, machine):
        self._servers.pop(machine.network, ExitStack()).close()

    def lose_pod(self, name):
        """End one of PODS without its agent."""
        self.stop_serving(self.pods[name])
        delete_namespace(self.pods[name].network)

    def _stop_servers(self):
        while self._servers:
            self._servers.popitem()[1].close()


def _problems(cluster):
    run = Policies(cluster).cilia("status", "--strict", "-o", "json")
    checks = json.loads(run.stdout)["checks"] if run.stdout else ()
    found = [f"{cluster.layout.name} {each['part']}: {each['detail']}" for each in checks if each["level"] != "ok"]
    return found or ([run.stderr.strip()] if run.returncode else [])
