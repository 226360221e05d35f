"""A pair is a client and a server in a namespace of their own, with the rules between them."""

import json
import socket
import ssl
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.pod import Pod
from laboratory.dns.manifests import SERVER
from tests.cluster.differential import TIMEOUT_SECONDS
from tests.cluster.http.web import Connection

DIRECTIONS = {"none": (), "ingress": ("ingress",), "egress": ("egress",), "both": ("egress", "ingress")}
VARIANTS = (
    *((rules, place) for place in ("local", "remote") for rules in DIRECTIONS),
    ("none", "world"),
    ("egress", "world"),
)
"""The rules, and the server's place: the client's node, another node, or outside the cluster."""


class Port(IntEnum):
    """The HTTP ports are one range, and so are the TLS ports, so Envoy needs few listeners."""

    NGINX = 8080
    NGINX_HTTP2 = 8081
    NGINX_IPV4_ONLY = 8082
    APPLICATION = 8083
    S3 = 8084
    GRPC = 8085
    WEBSOCKET = 8086
    CDN = 8087
    NGINX_TLS = 443
    NGINX_TLS_IPV4_ONLY = 442
    CDN_WITHOUT_ENVOY = 7000


TLS_PORTS = (Port.NGINX_TLS, Port.NGINX_TLS_IPV4_ONLY)
HTTP_PORTS = tuple(port for port in Port if port not in (*TLS_PORTS, Port.CDN_WITHOUT_ENVOY))


@dataclass(frozen=True, eq=False)
class Pair:
    rules: str
    place: str
    client: Pod
    server: Machine
    directory: Path
    certificate: Path

    @property
    def name(self):
        return f"{self.rules}-{self.place}"

    @property
    def host(self):
        """The server's DNS name, which has an address of each family."""
        return f"{self.name}.shop.test"

    @property
    def service_host(self):
        return f"service-{self.host}"

    def url(self, port, path="", host=None):
        return f"{'https' if port in TLS_PORTS else 'http'}://{host or self.host}:{port}{path}"

    def connect(self, port, host=None):
        """Return a socket, with TLS on a TLS port. The thread must be in the client's pod."""
        opened = socket.create_connection((host or self.host, int(port)), TIMEOUT_SECONDS)
        if port not in TLS_PORTS:
            return opened
        return ssl.create_default_context(cafile=self.certificate).wrap_socket(opened, server_hostname=self.host)

    def http(self, port, host=None):
        """Return an HTTP connection that never reconnects and never retries."""
        connection = _Connection(host or self.host, port)
        connection.sock = self.connect(port, host)
        return connection

    def policies(self, *, client="client", apps=(), names=(), server_names=(), ports=(), http=()):
        """Return the pair's policies, for the app ``client``. The other arguments allow more."""
        to_ports = [
            {"ports": [_range(*HTTP_PORTS), *map(_range, ports)], "rules": {"http": [{}, *http]}},
            {"ports": [_range(*TLS_PORTS)], "serverNames": [self.host, self.service_host, *server_names]},
            {"ports": [_range(Port.CDN_WITHOUT_ENVOY)]},
        ]
        lookups = {"ports": [{"port": "53", "protocol": "ANY"}], "rules": {"dns": [{"matchPattern": "**.test"}]}}
        by_name = {"toFQDNs": [{"matchPattern": "*.shop.test"}, *({"matchName": name} for name in names)]}
        servers = by_name if self.place == "world" else {"toEndpoints": _selectors("web", *apps)}
        specs = {
            "ingress": ("web", [{"fromEndpoints": _selectors(client, *apps), "toPorts": to_ports}]),
            "egress": (client, [SERVER | {"toPorts": [lookups]}, servers | {"toPorts": to_ports}]),
        }
        return "".join(self._policy(direction, *specs[direction]) for direction in DIRECTIONS[self.rules])

    def _policy(self, direction, app, rules):
        document = {
            "apiVersion": "cilium.io/v2",
            "kind": "CiliumNetworkPolicy",
            "metadata": {"name": app, "namespace": self.name},
            "spec": {"endpointSelector": {"matchLabels": {"app": app}}, direction: rules},
        }
        return f"---\n{json.dumps(document)}\n"


class _Connection(Connection):
    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def post(self):
        return self.status("/echo", "POST", body=b"order")


def _range(*ports):
    return {"port": str(min(ports)), "endPort": max(ports), "protocol": "TCP"}


def _selectors(*apps):
    return [{"matchLabels": {"app": app}} for app in apps]
