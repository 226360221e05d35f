"""Pods whose HTTP requests and DNS lookups have every kind of result."""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final

import dns.message
import dns.rcode
import dns.rrset

from cilia.cli.localcluster.pod import Pod
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.wait import PATIENCE_SECONDS
from tests.cluster.http.web import PORT, serving, status

NODES: Final = {"web": "node1", "orders": "node2", "search": "node1", "stock": "node3", "dns": "node3"}
CLUSTER_IPS: Final = {"orders": "10.96.1.1", "search": "10.96.1.2", "stock": "10.96.1.3"}
LONG_PATH: Final = "/v1/customers/81f3c2d0-5b7e-4c19-9a64-0e2d7b6f4a55/orders/20417/invoice.pdf"


def _rule(peers: str, apps: list[str], port: int, protocol: str, **rules: object) -> dict[str, object]:
    ports = {"ports": [{"port": str(port), "protocol": protocol}], "rules": rules}
    return {peers: [{"matchLabels": {"app": app}} for app in apps], "toPorts": [ports]}


def _document(kind: str, name: str, **spec: object) -> str:
    head = {"apiVersion": "v1" if kind == "Service" else "cilium.io/v2", "kind": kind}
    return f"---\n{json.dumps(head | {'metadata': {'name': name, 'namespace': 'books'}, 'spec': spec})}\n"


def _manifests() -> Iterator[str]:
    for app, address in CLUSTER_IPS.items():
        yield _document(
            "Service", app, clusterIP=address, selector={"app": app}, ports=[{"port": 80, "targetPort": PORT}]
        )
        ingress = [_rule("fromEndpoints", ["web", "orders"], PORT, "TCP", http=[{"path": "/v1/.*"}])]
        yield _document("CiliumNetworkPolicy", app, endpointSelector={"matchLabels": {"app": app}}, ingress=ingress)
    egress = [
        _rule("toEndpoints", ["orders", "search"], PORT, "TCP", http=[{}]),
        _rule("toEndpoints", ["dns"], 53, "UDP", dns=[{"matchPattern": "*.books.test"}]),
    ]
    yield _document("CiliumNetworkPolicy", "web", endpointSelector={"matchLabels": {"app": "web"}}, egress=egress)


@dataclass(frozen=True)
class Bookstore:
    """The pods by workload. The requests of ``web`` pass Envoy at egress and at ingress."""

    pods: dict[str, Pod]

    def request(self, client: str, server: str, method: str, path: str, code: int = 200) -> None:
        """Send a request through a Service. The server responds with the code."""
        headers = {"X-Status": str(code), "Host": f"{server}.books"}
        assert status(self.pods[client], CLUSTER_IPS[server], path, method, port=80, headers=headers) == code

    def look_up(self, client: str, name: str, rcode: str = "") -> None:
        """Look up a name, and answer with a response code; without one, expect a denial."""
        server = self.pods["dns"]
        with (
            server.listen(53, socket.SOCK_DGRAM) as listener,
            self.pods[client].open_socket(socket.SOCK_DGRAM) as asking,
        ):
            for each in (listener, asking):
                each.settimeout(PATIENCE_SECONDS)
            asking.sendto((query := dns.message.make_query(name, "A")).to_wire(), (server.ipv4, 53))
            if rcode:
                response = dns.message.make_response(query)
                response.set_rcode(dns.rcode.from_text(rcode))
                if rcode == "NOERROR":
                    response.answer.append(dns.rrset.from_text(f"{name}.", 30, "IN", "A", "192.0.2.7"))
                listener.sendto(response.to_wire(), listener.recvfrom(512)[1])
            asking.recv(512)

    def browse(self) -> None:
        """Send 14 requests and 4 lookups."""
        for number in range(3):
            self.request("web", "orders", "GET", f"/v1/orders/{number}")
            self.request("web", "search", "GET", "/v1/titles")
            self.request("orders", "stock", "GET", f"/v1/items/{number}")
        self.look_up("web", "tracker.example.test")
        self.look_up("web", "cdn.books.test", "NOERROR")
        self.look_up("orders", "pay.books.test", "NOERROR")
        self.request("web", "search", "GET", "/v1/authors/unknown", 404)
        self.look_up("web", "old.books.test", "NXDOMAIN")
        self.request("web", "orders", "DELETE", "/admin/orders", 403)
        self.request("orders", "stock", "PUT", "/v1/items/7/reservation", 201)
        self.request("web", "orders", "POST", "/v1/checkout", 500)
        self.request("web", "orders", "GET", LONG_PATH)


@contextmanager
def open_bookstore(cluster: LocalCluster) -> Iterator[Bookstore]:
    """Create the pods, Services and policies, and run the web servers during the block."""
    pods = {
        app: cluster.pod(node, "books", f"{app}-1", {"app": app}, owner=f"Deployment/{app}")
        for app, node in NODES.items()
    }
    applied = Policies(cluster).cilia("apply", "-f", "-", "--wait", text="".join(_manifests()))
    assert applied.returncode == 0, applied.stderr
    with ExitStack() as stack:
        for app in CLUSTER_IPS:
            stack.enter_context(serving(pods[app]))
        yield Bookstore(pods)
