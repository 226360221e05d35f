"""A cluster with the gateway of objects.yaml, its backend, and an external client."""

import json
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from threading import Event
from typing import NamedTuple

from cilia.cli.localcluster.procfs import marked_pids
from cilia.contracts.services import BACKENDS, SERVICES, BackendState
from cilia.envoy.runner_files import RECORD_FILE, RUNNER_MODULE
from laboratory.balancing.control import Services
from laboratory.certificates import secret_manifest, self_signed
from laboratory.policies import Policies
from laboratory.wait import block_until
from services.agent.features.l2.election import ADVERT_TTL_SECONDS
from tests.cluster.http.web import SECONDS, connect, status

OBJECTS = Path(__file__).with_name("objects.yaml").read_text()
GATEWAY = "edge/cilium-gateway-main"
IPV4, IPV6 = ADDRESSES = "172.31.201.9", "fd00:31::c909"
HOST = "shop.test"
ROUTE = """
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %(name)s, namespace: shop}
spec:
  parentRefs: [{name: main, namespace: edge}]
  hostnames: [%(name)s.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
"""


class Replica(NamedTuple):
    node: str
    runner: int
    supervisor: int
    envoy: int


def child_of(pid):
    children = (each.read_text().split() for each in Path(f"/proc/{pid}/task").glob("*/children"))
    return int(next(filter(None, children), [0])[0])


class Site:
    def __init__(self, cluster, envoy):
        self.cluster, self.envoy, self.world = cluster, envoy, cluster.external_host()
        self.attempt, self.services = Policies(cluster).cilia, Services(cluster)
        self.web = cluster.pod("node2", "shop", "web", {"app": "web"})
        self.seen, self.trust = [], ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    def cilia(self, *words, text=""):
        done = self.attempt(*words, text=text)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def apply(self, text):
        self.cilia("apply", "-f", "-", "--wait", "--timeout", "90s", text=text)

    def delete(self, text):
        self.cilia("delete", "-f", "-", "--wait", text=text)

    @contextmanager
    def applied(self, text):
        try:
            self.apply(text)
            yield
        finally:
            self.delete(text)

    def renew_certificate(self):
        items = self_signed(f"issuer-{len(self.trust.get_ca_certs())}.test", HOST)
        self.trust.load_verify_locations(cadata=items["tls.crt"].decode())
        self.cilia("secret", "apply", "-f", "-", "--wait", text=json.dumps(secret_manifest("edge/shop", items)))
        return ssl.PEM_cert_to_DER_cert(items["tls.crt"].decode())

    def get(self, host=HOST, path="/", *, address=IPV4, client=None, seconds=SECONDS):
        return status(client or self.world, address, path, port=80, headers={"Host": host}, seconds=seconds)

    def fetch_certificate(self, address=IPV4):
        """Send a request by HTTPS, which must succeed."""
        with connect(self.world, address, 443) as connection:
            connection.sock = self.trust.wrap_socket(connection.sock, server_hostname=HOST)
            certificate = connection.sock.getpeercert(binary_form=True)
            assert connection.status(headers={"Host": HOST}) == 200
            return certificate

    def replicas(self, gateway=GATEWAY):
        found = []
        for pid in marked_pids(self.cluster.layout.name):
            with suppress(FileNotFoundError, ProcessLookupError):
                command = Path(f"/proc/{pid}/cmdline").read_text()
                if RUNNER_MODULE in command and f'"{gateway}"' in Path(f"/proc/{pid}/cwd", RECORD_FILE).read_text():
                    (node,) = (each.name for each in self.cluster.state.nodes if f"/{each.name}/" in command)
                    found.append(Replica(node, pid, child_of(pid), child_of(child_of(pid))))
        return sorted(found)

    def settle(self):
        """Wait until exactly two replicas run, and serve. Return them."""

        def is_settled():
            backends = [row for key, row in self.services.read(BACKENDS).items() if key.service == GATEWAY]
            nodes = sorted(self.services.read(SERVICES)[GATEWAY].gateway_nodes)
            is_serving = [each.state for each in backends] == [BackendState.ACTIVE] * 4
            return is_serving and [each.node for each in self.replicas()] == nodes

        block_until(is_settled)
        time.sleep(ADVERT_TTL_SECONDS)  # a node whose replica is new may still claim an address
        block_until(lambda: all(self.get(address=each, seconds=2) == 200 for each in ADDRESSES))
        return self.replicas()

    @contextmanager
    def no_failed_request(self):
        """Send requests on new connections, and on one that is kept until the gateway closes it."""
        done = Event()

        def ask(kept):
            is_last = False
            while not is_last:
                is_last = done.wait(0.02)
                self.fetch_certificate(IPV6)
                if kept.sock is None:
                    kept.sock = self.world.open_socket(socket.SOCK_STREAM, to=IPV4)
                    kept.sock.settimeout(SECONDS)
                    kept.sock.connect((IPV4, 80))
                kept.request("POST", "/", b"order", {"Host": HOST})
                with kept.getresponse() as response:
                    assert (response.status, response.read()) == (200, b"order")

        with closing(HTTPConnection(IPV4)) as kept, ThreadPoolExecutor() as threads:
            kept.auto_open = False
            asking = threads.submit(ask, kept)
            try:
                yield
            finally:
                done.set()
                asking.result()
