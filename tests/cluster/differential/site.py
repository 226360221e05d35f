"""Sets up all pairs in one cluster, runs a workload in each, and compares the results."""

import ctypes
import re
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from http.client import HTTPConnection

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import ip
from cilia.cli.localcluster.processes import AGENT_METRICS_PORT
from cilia.contracts.services import SERVICES
from cilia.runtime.net.netns import enter
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import service
from laboratory.certificates import self_signed
from laboratory.dns.manifests import SERVER_LABELS, SERVER_NAMESPACE
from laboratory.dns.servers import dnsmasq
from laboratory.policies import Policies
from laboratory.wait import PATIENCE_SECONDS, block_until
from tests.cluster.differential import PAIRS
from tests.cluster.differential.application import Application
from tests.cluster.differential.nginx import DOWNLOAD, WebServer
from tests.cluster.differential.pairs import DIRECTIONS, VARIANTS, Pair, Port
from tests.cluster.differential.zone import CDN_OPTIONS
from tests.cluster.resolvers.site import NETWORKS, address

BACKEND_LABELS = {"app": "web", "deployment": "rolling"}
"""The pods behind each pair's Service. They exist only during a rollout."""
_REPORTERS = {"egress": "client", "ingress": "server"}
_CLONE_NEWNS, _MS_BIND, _MS_REC, _MS_SLAVE = 0x20000, 0x1000, 0x4000, 0x80000
_libc = ctypes.CDLL(None)


class Site(ExitStack):
    def __init__(self, cluster, directory):
        super().__init__()
        self.cluster, self.directory, self.policies = cluster, directory, Policies(cluster)
        self.pairs, self.applications, self.web_servers = [], {}, {}

    @property
    def in_cluster(self):
        return [pair for pair in self.pairs if pair.place != "world"]

    @property
    def to_world(self):
        return [pair for pair in self.pairs if pair.place == "world"]

    def start(self):
        for name, content in (self_signed("*.shop.test") | {"download": DOWNLOAD}).items():
            (self.directory / name).write_bytes(content)
        self._start_cdn()
        for rules, place in VARIANTS:
            if rules == "none" or re.search(PAIRS, f"{rules}-{place}"):
                self._add_pair(rules, place)
        assert any(pair.rules != "none" for pair in self.pairs), f"DIFFERENTIAL_PAIRS={PAIRS} selects no rules"
        self._start_dns()
        self.apply()

    def apply(self, **more):
        self.policies.apply("".join(pair.policies(**more) for pair in self.pairs))

    def run(self, workload, pairs=None):
        """Call ``workload(pair)`` in all client pods concurrently. Return a future by pair."""
        futures = {}
        for pair in pairs or self.pairs:
            thread = ThreadPoolExecutor(1, initializer=self._enter, initargs=(pair.client,))
            futures[pair] = thread.submit(workload, pair)
            thread.shutdown(wait=False)
        return futures

    def compare(self, workload, expected, pairs=None):
        __tracebackhide__ = True
        assert_results(self.run(workload, pairs), expected)

    @contextmanager
    def through_envoy(self, pairs=None):
        """Check that during the block Envoy logs requests at each end that has rules."""
        ends = {(pair.name, _REPORTERS[each]) for pair in pairs or self.pairs for each in DIRECTIONS[pair.rules]}
        before = self.count_requests()
        yield
        block_until(lambda: ends <= set(self.count_requests() - before))

    def count_requests(self):
        """Return the number of requests that Envoy has logged, by pair and reporter."""
        counts = Counter()
        for node in self.cluster.state.nodes:
            agent = HTTPConnection(node.ipv4, AGENT_METRICS_PORT, PATIENCE_SECONDS)
            with self.cluster.entered(), closing(agent):
                agent.request("GET", "/metrics")
                metrics = agent.getresponse().read().decode()
            for text, value in re.findall(r"^hubble_http_requests_total{(.*?)} (\S+)", metrics, re.MULTILINE):
                labels = dict(re.findall(r'(\w+)="(.*?)"', text))
                counts[labels.get("source_namespace"), labels["reporter"]] += float(value)
        return counts

    def _enter(self, pod):
        """Give this thread, and all that it starts, the pod's network and resolv.conf."""
        enter(netns_path(pod.network))
        failed = (
            _libc.unshare(_CLONE_NEWNS)
            or _libc.mount(None, b"/", None, _MS_REC | _MS_SLAVE, None)
            or _libc.mount(bytes(self.directory / "resolv.conf"), b"/etc/resolv.conf", None, _MS_BIND, None)
        )
        assert not failed

    def _start_cdn(self):
        world = self.cluster.external_host()
        for network, gateway in zip(NETWORKS.values(), world.addresses, strict=True):
            ip(f"-n {self.cluster.layout.hub}", [f"route add {network} via {gateway}"])
            ip(f"-n {world.network}", [f"route add local {network} dev lo"])
        cdn = self.enter_context(Application())
        for port in (Port.CDN, Port.CDN_WITHOUT_ENVOY):
            cdn.listen(world, ("0.0.0.0", "::"), port)

    def _add_pair(self, rules, place):
        name, number = f"{rules}-{place}", len(self.pairs)
        client = self.cluster.pod("node1", name, "client", {"app": "client"})
        if place == "world":
            server = replace(self.cluster.external_host(), ipv4=address(number), ipv6=address(number, 6))
            ip(f"-n {server.network}", [f"addr add {server.ipv6} dev lo nodad"])
        else:
            server = self.cluster.pod("node1" if place == "local" else "node2", name, "web", {"app": "web"})
        pair = Pair(rules, place, client, server, self.directory / name, self.directory / "tls.crt")
        pair.directory.mkdir()
        self.pairs.append(pair)
        self.applications[pair] = application = self.enter_context(Application())
        application.listen(server, server.addresses, Port.APPLICATION)
        application.listen_at(pair.directory / "application.sock")
        self.web_servers[pair] = self.enter_context(WebServer(pair, server))

    def _start_dns(self):
        pod = self.cluster.pod("node2", SERVER_NAMESPACE, "dns", SERVER_LABELS)
        web = [("TCP", port) for port in (Port.NGINX, Port.NGINX_HTTP2, Port.NGINX_TLS)]
        services = Services(self.cluster)
        services.apply(
            _service(SERVER_NAMESPACE, "kube-dns", SERVER_LABELS, [("UDP", 53), ("TCP", 53)]),
            *(_service(pair.name, "web", BACKEND_LABELS, web) for pair in self.in_cluster),
        )
        frontends = {name: row.cluster_ips for name, row in services.read(SERVICES).items()}
        hosts = {pair.host: pair.server.addresses for pair in self.pairs}
        hosts |= {pair.service_host: frontends[f"{pair.name}/web"] for pair in self.in_cluster}
        records = [f"--host-record={name},{','.join(addresses)},3600" for name, addresses in hosts.items()]
        self.enter_context(dnsmasq(pod, self.directory / "dnsmasq.log", "--local=/#/", *records, *CDN_OPTIONS))
        resolver = frontends[f"{SERVER_NAMESPACE}/kube-dns"][0]
        (self.directory / "resolv.conf").write_text(
            f"nameserver {resolver}\nsearch cluster.local\noptions ndots:5 attempts:1 timeout:30\n"
        )


def assert_results(futures, expected):
    """Check that all pairs have the expected result, so that equal failures cannot pass."""
    __tracebackhide__ = True
    wrong = {}
    for pair, future in futures.items():
        if error := future.exception():
            ours = [each for each in traceback.extract_tb(error.__traceback__) if "differential/test_" in each.filename]
            wrong[pair] = f"{error!r:.600}" + (f" in `{ours[-1].line}`" if ours else "")
        elif future.result() != expected:
            wrong[pair] = _describe(future.result(), expected)
    if wrong:
        has_baseline = all(pair.rules != "none" for pair in wrong)
        lines = ["the rules change the result" if has_baseline else "the workload fails with no rule"]
        for text in dict.fromkeys(wrong.values()):
            lines.append(f"{', '.join(pair.name for pair in wrong if wrong[pair] == text)}: {text}")
        pytest.fail("\n".join(lines))


def _describe(found, expected):
    if isinstance(expected, dict) and found.keys() == expected.keys():
        return "".join(f"\n  {key}: {_describe(found[key], its)}" for key, its in expected.items() if found[key] != its)
    return f"{found!r:.400} instead of {expected!r:.400}"


def _service(namespace, name, selector, ports):
    ports = [{"name": f"{protocol.lower()}-{port}", "protocol": protocol, "port": port} for protocol, port in ports]
    metadata = {"name": name, "namespace": namespace}
    return service(type="ClusterIP", selector=selector, ports=ports) | {"metadata": metadata}
