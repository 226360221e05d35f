"""Open connections and streams outlast each change that only allows more."""

from contextlib import ExitStack, contextmanager

import pytest

from tests.cluster.differential.nginx import DOWNLOAD
from tests.cluster.differential.pairs import Port
from tests.cluster.differential.streams import exchange, websocket

pytestmark = pytest.mark.cluster
ADDITIONS = {
    "peer_or_name": {"apps": ["other"], "names": ["edge.other.test"]},
    "server_name": {"server_names": ["other.test"]},
    "port": {"ports": [8888]},
    "http_rule": {"http": [{"method": "GET"}]},
}


@contextmanager
def undisturbed(site):
    """Check that idle connections, a paused download and a WebSocket work after the block."""
    held = {}

    def before(pair):
        keep = stack.enter_context
        idle = [keep(pair.http(port)) for port in (Port.NGINX, Port.NGINX_TLS)]
        (download := keep(pair.http(Port.NGINX))).request("GET", "/download")
        held[pair] = idle, keep(download.getresponse()), keep(websocket(pair))
        return [connection.post() for connection in idle]

    def after(pair):
        (plain, tls), download, chat = held[pair]
        assert plain.post() == 200
        assert tls.post() == 200
        with pair.http(Port.NGINX) as new:
            return exchange(chat, "hello"), download.read() == DOWNLOAD, new.post()

    with ExitStack() as stack:
        site.compare(before, [200, 200])
        yield
        with site.through_envoy():
            site.compare(after, ("hello", True, 200))


@pytest.mark.parametrize("addition", ADDITIONS)
def test_proxied_connections_survive_broadening_of_their_policy_rule(site, addition):
    try:
        with undisturbed(site):
            site.apply(**ADDITIONS[addition])
    finally:
        site.apply()


def test_connections_survive_change_of_namespace_label_that_no_policy_uses(site):
    with undisturbed(site):
        for pair in site.pairs:
            pair.client.relabel({"app": "client"}, {"team": "sales"})
        for pair in site.in_cluster:
            pair.server.relabel({"app": "web"}, {"team": "sales"})
        site.apply()
