"""Pods and an external host with HTTP, HTTPS and DNS servers, and real clients for them."""

import json
import socket
import ssl
from contextlib import ExitStack
from http.client import HTTPException
from itertools import count
from typing import NamedTuple

import dns.exception
import dns.message
import dns.query

from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import PUBLIC_NETWORKS, address_pool
from laboratory.certificates import secret_manifest, self_signed
from laboratory.dns.servers import dnsmasq
from laboratory.policies import Policies
from tests.cluster.agreement.draw import DNS, HTTP, NAME, OTHER_NAME, REDIRECTED, TLS
from tests.cluster.http.web import Connection, serving

PODS = {
    "near": ("node1", {"app": "client", "side": "near"}),
    "far": ("node2", {"app": "client", "side": "far"}),
    "canary": ("node1", {"app": "web", "track": "canary"}),
    "stable": ("node2", {"app": "web", "track": "stable"}),
    "cache": ("node1", {"app": "cache"}),
    "dns": ("node2", {"app": "dns"}),
}
SECONDS = {True: 15.0, False: 1.0}
"""Timeout by whether a response is predicted, so that a slow machine causes no failure."""
FAILURES = (OSError, EOFError, HTTPException, dns.exception.Timeout)


class Probe(NamedTuple):
    """A request. ``name`` is the name to look up, or the TLS server name."""

    client: str
    address: str
    port: int
    path: str = "/public"
    name: str = NAME

    @property
    def options(self):
        """The port and the request, as arguments of ``cilia policy explain``."""
        if self.port == DNS:
            return f"{DNS}/TCP", "--query", self.name
        server_name = ("--server-name", self.name) if self.port == TLS else ()
        return str(self.port), "--path", self.path, "--host", self.name, *server_name


class Site(ExitStack):
    def __init__(self, cluster):
        super().__init__()
        self.cluster, self.services, self._numbers = cluster, Services(cluster), count()
        self.pods = {name: cluster.pod(node, "shop", name, labels) for name, (node, labels) in PODS.items()}
        self.outside = cluster.external_host()
        self.machines = self.pods | {"outside": self.outside}

    def start(self, directory):
        items = self_signed(NAME, OTHER_NAME)
        (pem := directory / "tls.pem").write_bytes(b"".join(items.values()))
        self._trust, server = ssl.create_default_context(cafile=pem), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(pem)
        secrets = [secret_manifest("shop/tls", items), secret_manifest("shop/roots", {"ca.crt": items["tls.crt"]})]
        self.change("secret", "apply", "-f", "-", text=json.dumps({"kind": "List", "items": secrets}))
        self._seen = {
            (name, port): self.enter_context(serving(self.machines[name], port, tls))
            for name in ("canary", "stable", "cache", "outside")
            for port, tls in ((HTTP, None), (TLS, server))
        }
        records = f"--host-record={NAME},{self.outside.ipv4},3600", f"--host-record={OTHER_NAME},198.18.0.10,3600"
        self.enter_context(dnsmasq(self.pods["dns"], directory / "dnsmasq.log", "--local=/#/", *records))
        routes = (REDIRECTED, self.outside.ipv4), (PUBLIC_NETWORKS[0], self.cluster.host("node2").ipv4)
        ip(f"-n {self.cluster.layout.hub}", [f"route add {network} via {gateway}" for network, gateway in routes])
        ip(f"-n {self.outside.network}", [f"addr add {REDIRECTED} dev lo"])
        self.services.apply(address_pool())

    def change(self, *words, text=""):
        run = Policies(self.cluster).cilia(*words, text=text)
        assert run.returncode == 0, run.stderr

    def ask(self, *words, text=""):
        """Return a command's JSON. It is repeated if a slow machine has made a lookup time out."""
        for _ in range(5):
            run = Policies(self.cluster).cilia(*words, "-o", "json", text=text)
            assert run.stdout, run.stderr
            if "failed to look up" not in run.stderr:
                return json.loads(run.stdout)
        raise AssertionError(run.stderr)

    def look_up(self):
        query, server = dns.message.make_query(NAME, "A"), self.pods["dns"].ipv4
        for name in ("near", "far"):
            with self.pods[name].open_socket(socket.SOCK_DGRAM, to=server) as opened:
                opened.setblocking(False)
                assert dns.query.udp(query, server, SECONDS[True], sock=opened).answer

    def connect(self, stack, probe, is_expected):
        """Return a connected socket, or None."""
        opened = stack.enter_context(self.machines[probe.client].open_socket(socket.SOCK_STREAM, to=probe.address))
        try:
            opened.settimeout(SECONDS[is_expected])
            opened.connect((probe.address, probe.port))
            if probe.port == TLS:
                return stack.enter_context(self._trust.wrap_socket(opened, server_hostname=probe.name))
        except OSError:
            return None
        return opened

    def request(self, opened, probe, is_expected):
        """Return the name of the server that responds on a connection, or None."""
        if opened is None:
            return None
        number = str(next(self._numbers))
        try:
            if probe.port == DNS:
                opened.setblocking(False)
                query = dns.message.make_query(probe.name, "A")
                return "dns" if dns.query.tcp(query, probe.address, SECONDS[is_expected], sock=opened).answer else None
            connection = Connection(probe.name)
            connection.sock = opened
            opened.settimeout(SECONDS[is_expected])
            connection.status(probe.path, headers={"x-probe": number})
        except FAILURES:
            return None
        servers = (name for (name, _), seen in self._seen.items() for each in seen if each.headers["x-probe"] == number)
        return next(servers, None)
