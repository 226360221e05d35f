"""How connections begin and end, and the state that belongs to a connection."""

import socket
import struct
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from http.client import HTTPResponse, IncompleteRead

import pytest

from laboratory.wait import block_until
from tests.cluster.differential import TIMEOUT_SECONDS
from tests.cluster.differential.nginx import DOWNLOAD
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.programs import curl
from tests.cluster.differential.test_names import resolve

pytestmark = pytest.mark.cluster
IPV4_ONLY = (Port.NGINX_IPV4_ONLY, Port.NGINX_TLS_IPV4_ONLY)
COMPLETE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
UNFINISHED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n"


def test_connection_through_envoy_to_closed_port_is_refused(site):
    def is_refused(address, port):
        try:
            socket.create_connection((address, int(port)), TIMEOUT_SECONDS).close()
        except ConnectionRefusedError:
            return True
        return False

    def workload(pair):
        resolve(pair.host)  # toFQDNs needs the lookup
        return [is_refused(pair.server.ipv4, Port.GRPC), *(is_refused(pair.server.ipv6, port) for port in IPV4_ONLY)]

    site.compare(workload, [True] * 3)


def test_curl_falls_back_to_ipv4_if_the_server_has_no_ipv6_socket(site):
    def post(pair, port):
        """On a busy machine, curl's timer would otherwise start IPv4 before IPv6 has failed."""
        return curl(pair, "--happy-eyeballs-timeout-ms", 600_000, "-d", "order", pair.url(port, "/echo"))

    with site.through_envoy():
        site.compare(lambda pair: [post(pair, port) for port in IPV4_ONLY], [b"order"] * 2)


def test_new_connections_through_envoy_succeed_during_40_nginx_reloads(site):
    def workload(pair):
        statuses = set()
        for _ in range(40):
            is_done = site.web_servers[pair].reload()
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not is_done() or not statuses:
                assert time.monotonic() < deadline, "the old worker does not exit"
                with pair.http(Port.NGINX) as connection:
                    statuses.add(connection.post())
                time.sleep(0.05)
        return statuses

    with site.through_envoy():
        site.compare(workload, {200})


def test_envoy_never_gives_new_client_an_upstream_connection_about_to_close(site):
    """The race of a reload, made certain: the server closes just as a second request arrives."""

    def post(pair):
        with pair.http(Port.APPLICATION) as connection:
            return connection.status("/watch", "POST", body=COMPLETE)

    with site.through_envoy():
        site.compare(lambda pair: [post(pair) for _ in range(10)], [200] * 10)


def test_download_and_slow_request_through_envoy_finish_during_server_reload(site):
    def workload(pair):
        application, nginx = site.applications[pair], site.web_servers[pair]
        with pair.http(Port.NGINX) as download, pair.http(Port.NGINX) as slow:
            download.request("GET", "/download")
            slow.request("POST", "/held?reload", b"order")
            with download.getresponse() as response:
                assert application.wait_for("/held?reload")
                is_done = nginx.reload()
                block_until(nginx.is_draining)
                application.add("/release?reload")
                found = response.read() == DOWNLOAD, slow.getresponse().read()
        block_until(is_done, seconds=TIMEOUT_SECONDS)
        return found

    with site.through_envoy():
        site.compare(workload, (True, b"order"))


def test_tcp_half_close_does_not_cancel_http_request_through_envoy(site):
    def workload(pair):
        with pair.connect(Port.APPLICATION) as tcp, HTTPResponse(tcp) as response:
            tcp.sendall(b"POST /held?half HTTP/1.1\r\nHost: web\r\nContent-Length: 5\r\n\r\norder")
            tcp.shutdown(socket.SHUT_WR)
            time.sleep(2)  # a proxy that cancels the request has done so by then
            site.applications[pair].add("/release?half")
            response.begin()
            return response.status, response.read(), tcp.recv(1)

    with site.through_envoy():
        site.compare(workload, (200, b"order", b""))


def test_tcp_half_close_does_not_truncate_pipelined_http_through_envoy(site):
    body = DOWNLOAD[:2_000_000]
    request = b"POST /echo HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r\n%s"

    def workload(pair):
        with pair.connect(Port.APPLICATION) as tcp, tcp.makefile("rb") as responses:
            tcp.sendall(b"".join(request % (len(each), each) for each in (b"first", body, b"last")))
            tcp.shutdown(socket.SHUT_WR)
            received = responses.read()
            return b"first" in received, body in received, received[-4:]

    with site.through_envoy():
        site.compare(workload, (True, True, b"last"))


def test_envoy_propagates_server_close_of_idle_connection_to_client(site):
    def workload(pair):
        with pair.http(Port.APPLICATION) as connection:
            return connection.status("/verbatim", "POST", body=COMPLETE), connection.sock.recv(1)

    with site.through_envoy():
        site.compare(workload, (200, b""))


@pytest.mark.parametrize("response", [COMPLETE, UNFINISHED], ids=["idle", "streaming"])
def test_envoy_propagates_client_close_to_server(site, response):
    target = f"/watch?{len(response)}"

    def workload(pair):
        with pair.http(Port.APPLICATION) as connection:
            connection.request("POST", target, response)
            with connection.getresponse() as received:
                body = received.read(2)
        return body, site.applications[pair].wait_for(f"closed {target}")

    with site.through_envoy():
        site.compare(workload, (b"ok", True))


@pytest.mark.parametrize("response", [b"", UNFINISHED], ids=["before", "during"])
def test_envoy_closes_connection_without_retry_if_server_dies_mid_request(site, response):
    """Clients retry an idempotent request after a broken connection, but not after status 503."""
    target = f"/verbatim?dies-{len(response)}"

    def workload(pair):
        with pair.http(Port.APPLICATION) as connection:
            assert connection.post() == 200
            try:
                outcome = connection.status(target, "POST", body=response)
            except (ConnectionError, IncompleteRead):
                outcome = "broken"
        return outcome, site.applications[pair].events[target]

    with site.through_envoy():
        site.compare(workload, ("broken", 1))


def test_concurrent_clients_each_keep_own_envoy_upstream_connection_until_close(site):
    def visit(pair, address):
        with pair.http(Port.APPLICATION, address) as connection:
            ports = {(connection.status("/port"), connection.body) for _ in range(3)}
            return len(ports), connection.status("/verbatim", "POST", body=COMPLETE), connection.sock.recv(1)

    def workload(pair):
        with ThreadPoolExecutor(8) as threads:
            return set(threads.map(partial(visit, pair), resolve(pair.host) * 12))

    with site.through_envoy():
        site.compare(workload, {(1, 200, b"")})


def test_http_1_0_keep_alive_works_through_envoy(site):
    def get(tcp):
        tcp.sendall(b"GET /echo HTTP/1.0\r\nHost: web\r\nConnection: keep-alive\r\n\r\n")
        with HTTPResponse(tcp) as response:
            response.begin()
            return response.status, response.will_close

    def workload(pair):
        with pair.connect(Port.NGINX) as tcp:
            return get(tcp), get(tcp)

    with site.through_envoy():
        site.compare(workload, ((200, False), (200, False)))


def test_ntlm_login_through_envoy_does_not_leak_to_next_client(site):
    def workload(pair):
        url = pair.url(Port.APPLICATION, "/user")
        return curl(pair, "--ntlm", "-u", "ann:secret", url, url), curl(pair, "-w", "%{http_code}", url)

    with site.through_envoy():
        site.compare(workload, (b"annann", b"401"))


def test_interleaved_ntlm_logins_from_one_address_stay_separate_through_envoy(site):
    users = [b"user%d" % number for number in range(6)]

    def send(connection, kind=0, user=b""):
        message = b"NTLMSSP\0" + struct.pack("<I24xHHI", kind, len(user), len(user), 44) + user
        connection.status("/user", headers={"Authorization": b"NTLM " + b64encode(message)} if kind else {})
        return connection.body

    def workload(pair):
        with ExitStack() as stack:
            connections = {user: stack.enter_context(pair.http(Port.APPLICATION)) for user in users}
            for kind in (1, 3):
                for user, connection in connections.items():
                    send(connection, kind, user)
            return [send(connection) for connection in connections.values()]

    with site.through_envoy():
        site.compare(workload, users)
