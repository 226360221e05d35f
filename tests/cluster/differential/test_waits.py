"""Slow readers, idle periods and expired TTLs, with Cilia's default settings.

These workloads mostly sleep, so all that are selected start together.
"""

import time
from concurrent.futures import wait
from contextlib import ExitStack
from functools import partial

import pytest

from tests.cluster.differential.nginx import DOWNLOAD, ReverseProxy
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.site import assert_results
from tests.cluster.differential.streams import exchange, grpc_client, grpc_server, websocket
from tests.cluster.differential.test_names import post_to_each, resolve
from tests.cluster.differential.zone import SHORT_TTL_SECONDS

pytestmark = pytest.mark.cluster
WAIT_SECONDS = SHORT_TTL_SECONDS + 60 + 5
"""Longer than the TTL plus dns.grace_seconds, and than the idle time before Envoy's keepalives."""


def seconds():
    """Yield about once a second, and for the last time after WAIT_SECONDS."""
    end = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < end:
        time.sleep(1)
        yield
    yield


def download(port, pause, pair):
    """Read with `Connection: close`. ``pause`` gives the seconds to sleep at each offset."""
    with pair.http(port) as connection:
        connection.request("GET", "/download", headers={"Connection": "close"})
        offset = 0
        with connection.getresponse() as response:
            while (data := response.read(50_000)) and DOWNLOAD.startswith(data, offset):
                offset += len(data)
                time.sleep(pause(offset))
        return offset


def at_500_kb_per_second(_):
    return 0.1


def pausing_near_the_end(offset):
    """The server has closed by then, while the rest of the file is in buffers."""
    return WAIT_SECONDS - 20 if offset == 7_000_000 else 0.1


def slow_upload(pair):
    with pair.http(Port.APPLICATION) as connection:
        return connection.status("/echo", "POST", body=(b"x" for _ in seconds()))


def idle_connections(pair):
    """The spare connection sends its first byte after the wait, as in a pool that starts full."""
    with ExitStack() as stack:
        used = [stack.enter_context(pair.http(port)) for port in (Port.NGINX, Port.NGINX_TLS)]
        spare = stack.enter_context(pair.http(Port.APPLICATION))
        statuses = [connection.post() for connection in used]
        time.sleep(WAIT_SECONDS)
        return statuses + [connection.post() for connection in (*used, spare)]


def long_poll(pair):
    with pair.http(Port.APPLICATION) as poll:
        poll.request("POST", "/held?poll", b"news")
        time.sleep(WAIT_SECONDS)
        with pair.http(Port.APPLICATION) as other:
            other.status("/release?poll")
        return poll.getresponse().read()


def idle_websocket(pair):
    with websocket(pair) as connection:
        time.sleep(WAIT_SECONDS)
        return exchange(connection, "hello")


def idle_grpc_stream(pair):
    with grpc_server(pair), grpc_client(pair) as client:
        first = client.ask("say before")
        time.sleep(WAIT_SECONDS)
        return first, client.ask("say after"), client.ask("finish")


def resolve_once(name, port, pair, *, is_busy=True):
    """Hold a connection to each address, and open more: each second, or only after the wait."""
    addresses = resolve(name)
    with ExitStack() as stack:
        held = [stack.enter_context(pair.http(port, address)) for address in addresses]
        statuses = [connection.post() for connection in held]
        for _ in seconds():
            statuses += post_to_each(pair, addresses, [port]) if is_busy else []
        return {*statuses, *post_to_each(pair, addresses, [port]), *(connection.post() for connection in held)}


def proxy_pass(pair):
    """The server closes after each response, so nginx holds no connection: cilium/cilium#23086."""
    response = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
    with ReverseProxy(pair, {4000: ("short5.shop.test", Port.CDN)}), pair.http(4000, "127.0.0.1") as connection:
        return {connection.status("/verbatim", "POST", body=response) for _ in seconds()}


TO_ANY_SERVER = {
    "slow_download": (partial(download, Port.NGINX, at_500_kb_per_second), len(DOWNLOAD)),
    "slow_download_tls": (partial(download, Port.NGINX_TLS, at_500_kb_per_second), len(DOWNLOAD)),
    "paused_download": (partial(download, Port.NGINX, pausing_near_the_end), len(DOWNLOAD)),
    "paused_download_tls": (partial(download, Port.NGINX_TLS, pausing_near_the_end), len(DOWNLOAD)),
    "slow_upload": (slow_upload, 200),
    "long_poll": (long_poll, b"news"),
    "idle_connections": (idle_connections, [200] * 5),
    "idle_websocket": (idle_websocket, "hello"),
    "idle_grpc_stream": (idle_grpc_stream, ("before", "after", "bye OK")),
}
WORKLOADS = TO_ANY_SERVER | {
    "expired_ttl_busy": (partial(resolve_once, "short1.shop.test", Port.CDN_WITHOUT_ENVOY), {200}),
    "expired_ttl_busy_http": (partial(resolve_once, "short2.shop.test", Port.CDN), {200}),
    "expired_ttl_idle": (partial(resolve_once, "short3.shop.test", Port.CDN_WITHOUT_ENVOY, is_busy=False), {200}),
    "expired_ttl_idle_http": (partial(resolve_once, "short4.shop.test", Port.CDN, is_busy=False), {200}),
    "expired_ttl_proxy_pass": (proxy_pass, {200}),
}


@pytest.fixture(scope="module")
def running(site, request):
    names = {item.callspec.params["name"] for item in request.session.items if item.module is request.module}
    runs = {name: site.run(WORKLOADS[name][0], None if name in TO_ANY_SERVER else site.to_world) for name in names}
    yield runs
    wait([future for futures in runs.values() for future in futures.values()])


@pytest.mark.parametrize("name", WORKLOADS)
def test_proxied_traffic_survives_slow_reads_idle_periods_and_dns_ttl_expiry(running, name):
    assert_results(running[name], WORKLOADS[name][1])
