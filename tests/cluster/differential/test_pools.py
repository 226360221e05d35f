"""Connection pools of Python, Node, Go, Java and nginx, through reloads and a rollout.

All requests are POSTs, which the clients do not retry, and the server counts them.
"""

import os
import subprocess
import sys
import time
from contextlib import ExitStack
from itertools import product
from uuid import uuid4

import pytest

from cilia.contracts.services import BACKENDS, BackendState
from laboratory.balancing.control import Services
from laboratory.wait import block_until
from tests.cluster.differential import TIMEOUT_SECONDS
from tests.cluster.differential.application import POOL_SIZE
from tests.cluster.differential.nginx import ReverseProxy, WebServer
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.programs import CLIENTS, Client, wait_until_closed
from tests.cluster.differential.site import BACKEND_LABELS

pytestmark = pytest.mark.cluster
PORTS = (Port.NGINX, Port.NGINX_TLS)
POOLS = {
    f"{client}:{port}": (client, port)
    for client, port in (*product(("python", "node", "go", "java", "nginx"), PORTS), ("node", Port.NGINX_HTTP2))
}


def served_by(server):
    return {pool: [f"200 {server}"] * POOL_SIZE for pool in POOLS}


class Pools(ExitStack):
    """The client programs of one pair."""

    def __init__(self, pair, application):
        super().__init__()
        self.pair, self.application, self.clients, self.connections = pair, application, {}, {}
        hosts = [pair.host] if pair.place == "world" else [pair.host, pair.service_host]
        self.proxy_ports = {upstream: 3000 + index for index, upstream in enumerate(product(hosts, PORTS))}

    def start(self, commands):
        for name, command in commands.items():
            self.clients[name] = self.enter_context(Client(*command, SSL_CERT_FILE=self.pair.certificate))
        upstreams = {port: upstream for upstream, port in self.proxy_ports.items()}
        self.clients["nginx"] = self.enter_context(ReverseProxy(self.pair, upstreams))

    def order(self, host=None):
        """Send a batch through each pool. Return each request's status and server."""
        return {pool: self._order(pool, host or self.pair.host) for pool in POOLS}

    def _order(self, pool, host):
        (client, port), target = POOLS[pool], f"/order?{uuid4()}"
        url = self.pair.url(port, target, host)
        if client == "nginx":
            client, url = "go", f"http://127.0.0.1:{self.proxy_ports[host, port]}{target}"
        results = self.clients[client].ask(POOL_SIZE, url).split("|")
        self.connections[pool] = set(results)
        if (count := self.application.events[target]) != POOL_SIZE:
            return f"the server got {count} requests: {set(results)}"
        return [result.rpartition("/")[0] or result for result in results]

    def wait_until_empty(self):
        for name, client in self.clients.items():  # urllib3 checks a connection only before it reuses it
            wait_until_closed(client, (*PORTS, Port.NGINX_HTTP2), closes_its_end=name != "python")


@pytest.fixture(scope="session")
def commands(tmp_path_factory):
    built = tmp_path_factory.mktemp("clients")
    environment = os.environ | {"GOCACHE": str(built / "cache"), "GOPATH": str(built / "path"), "GOPROXY": "off"}
    subprocess.run(["go", "build", "-o", built / "pool", CLIENTS / "pool.go"], check=True, env=environment)
    subprocess.run(["javac", "-d", built, CLIENTS / "Pool.java"], check=True)
    java = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx64m -Djdk.httpclient.keepalive.timeout=3600"
    return {
        "python": (sys.executable, CLIENTS / "pool.py"),
        "node": ("node", CLIENTS / "pool.mjs", Port.NGINX_HTTP2),
        "go": (built / "pool",),
        "java": ("java", *java.split(), "-cp", built, "Pool"),
    }


@pytest.fixture(scope="module")
def pools(site, commands):
    with ExitStack() as stack:
        found = {pair: stack.enter_context(Pools(pair, site.applications[pair])) for pair in site.pairs}
        site.compare(lambda pair: found[pair].start(commands), None)
        yield found


def reload_and_wait(site, pools):
    block_until(site.web_servers[pools.pair].reload(), seconds=TIMEOUT_SECONDS)
    pools.wait_until_empty()


def test_pooled_http_connections_through_envoy_survive_idle_period(site, pools):
    def assert_batch_reuses_connections(names):
        def count_new(pair):
            return {pool: len(pools[pair].connections[pool] - before[pair][pool]) for pool in names}

        before = {pair: dict(its.connections) for pair, its in pools.items()}
        site.compare(lambda pair: pools[pair].order(), served_by("web"))
        site.compare(count_new, dict.fromkeys(names, 0))

    with site.through_envoy():
        site.compare(lambda pair: pools[pair].order(), served_by("web"))
    # Envoy picks an HTTP/2 client's lasting connection to a new server only after the first batch.
    assert_batch_reuses_connections([pool for pool, (_, port) in POOLS.items() if port != Port.NGINX_HTTP2])
    time.sleep(3)
    assert_batch_reuses_connections(POOLS)


def test_pooled_http_requests_through_envoy_succeed_after_server_reload(site, pools):
    with site.through_envoy():
        site.compare(lambda pair: pools[pair].order(), served_by("web"))
        for _ in range(2):
            site.compare(lambda pair: reload_and_wait(site, pools[pair]), None)
            site.compare(lambda pair: pools[pair].order(), served_by("web"))


def test_connection_pools_move_to_new_backend_during_rollout(site, cluster, pools):
    pairs, services = site.in_cluster, Services(cluster)

    def deploy(stack, name):
        servers, addresses = {}, set()
        for pair in pairs:
            pod = cluster.pod(pair.server.node, pair.name, name, BACKEND_LABELS)
            stack.callback(pod.delete)
            servers[pair] = stack.enter_context(WebServer(pair, pod, name))
            addresses.update(pod.addresses)
        block_until(lambda: addresses <= {key.address for key in services.read(BACKENDS)})
        assert services.wait().complete
        return servers

    def order(pair):
        return pools[pair].order(pair.service_host)

    def stop(pair):
        old[pair].stop_gracefully()
        old[pair].wait(TIMEOUT_SECONDS)
        pools[pair].wait_until_empty()

    site.compare(lambda pair: reload_and_wait(site, pools[pair]), None)
    with ExitStack() as old_pods, ExitStack() as new_pods, site.through_envoy(pairs):
        old = deploy(old_pods, "old")
        site.compare(order, served_by("old"), pairs)
        deploy(new_pods, "new")
        for pair in pairs:
            services.mark(f"{pair.name}/web", "old", BackendState.TERMINATING)
        site.compare(order, served_by("old"), pairs)
        site.compare(stop, None, pairs)
        site.compare(order, served_by("new"), pairs)
        old_pods.close()
        site.compare(order, served_by("new"), pairs)
