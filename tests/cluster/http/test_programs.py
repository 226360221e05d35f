"""curl, h2load, grpcurl, a WebSocket client and nginx under the rules of both ends."""

import json
import queue
import subprocess
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect as open_websocket

from cilia.cli.localcluster.layout import netns_path
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import service
from laboratory.dns.servers import inside
from laboratory.programs.envoy import grpcurl_path
from laboratory.programs.nginx import nginx_command
from laboratory.wait import block_until
from tests.cluster.http.web import PORT, connect, policy
from tests.proxy.resources.test_programs import PROTO, grpc_server, websocket_server

pytestmark = pytest.mark.cluster
RULE = {"path": "/public|/last|/Echo/Chat"}


@pytest.fixture(params=["node1", "node2"])
def server(cluster, policies, client, request):
    pod = cluster.pod(request.param, "shop", "web", {"app": "web"})
    policies.apply(policy("egress", RULE) + policy("ingress", RULE))
    return pod


def run(machine, *command):
    ran = subprocess.run(inside(machine, *map(str, command)), capture_output=True, text=True, check=False, timeout=240)
    return ran.stdout + ran.stderr


def authorities(server):
    return f"{server.ipv4}:{PORT}", f"[{server.ipv6}]:{PORT}"


@contextmanager
def nginx(server, directory, *, http2=False):
    with subprocess.Popen(inside(server, *nginx_command(directory, [PORT, PORT + 1], http2=http2))) as process:
        try:
            block_until(lambda: run(server, "ss", "-Hltn", f"sport = {PORT + 1}"))
            yield
        finally:
            process.terminate()


def test_http_rules_apply_to_http2(client, server, tmp_path):
    curl = ("curl", "-s", "--noproxy", "*", "--http2-prior-knowledge")
    with nginx(server, tmp_path, http2=True):
        for each in authorities(server):
            assert run(client, *curl, f"{each}/admin") == "Access denied\n"
            assert "500 2xx" in run(client, "h2load", "-n", 500, "-c", 4, "-m", 10, f"http://{each}/public")


def test_http_rules_apply_to_grpc_methods(client, server, tmp_path):
    (tmp_path / "echo.proto").write_text(PROTO)
    grpcurl = (grpcurl_path(), "-v", "-plaintext", "-import-path", tmp_path, "-proto", "echo.proto", "-d", "{}")
    with grpc_server(SimpleNamespace(server=netns_path(server.network)), PORT, gate := queue.Queue()):
        for each in authorities(server):
            gate.put(True)
            assert "farewell: bye" in run(client, *grpcurl, each, "Echo/Chat")
            assert "PermissionDenied" in run(client, *grpcurl, each, "Echo/Admin")


def test_websocket_works_under_http_rules(client, server):
    with websocket_server(server.listen(PORT)):
        for address in server.addresses:
            with connect(client, address) as tcp, open_websocket("ws://web/public", sock=tcp.sock) as websocket:
                websocket.send("hello")
                assert websocket.recv(20) == "hello"
            with (
                connect(client, address) as tcp,
                pytest.raises(InvalidStatus, match="403"),
                open_websocket("ws://web/admin", sock=tcp.sock),
            ):
                pass


@pytest.mark.parametrize("server", ["node2"], indirect=True)
def test_short_connections_to_two_services_of_one_backend_need_no_syn_retry(
    cluster, policies, client, server, tmp_path
):
    """Only the first Service's port is proxied. nginx closes each connection after /last."""
    policies.apply("".join(policy(each, port=PORT + 1, name=f"plain-{each}") for each in ("egress", "ingress")))
    frontends = []
    try:
        for name, port in (("proxied", PORT), ("plain", PORT + 1)):
            Services(cluster).apply(service(name, type="ClusterIP", ports=[{"port": 80, "targetPort": port}]))
            frontends += json.loads(policies.cilia("service", "get", f"shop/{name}", "-o", "json").stdout)[
                "cluster_ips"
            ]
        with nginx(server, tmp_path):
            for address in frontends * 5:
                with connect(client, address, 80, source_port=31000) as connection:
                    connection.sock.sendall(b"GET /last HTTP/1.1\r\nHost: web\r\n\r\n")
                    assert b"".join(iter(lambda: connection.sock.recv(999), b"")).startswith(b"HTTP/1.1 200")
            assert "20000 2xx" in run(client, "h2load", "--h1", "-n", 20000, "-c", 8, f"http://{frontends[0]}/last")
        assert run(client, "nstat", "-asz", "TcpExtTCPSynRetrans").split()[-2] == "0"
    finally:
        Services(cluster).delete_all()
