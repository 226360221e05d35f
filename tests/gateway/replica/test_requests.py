"""The access log of a real Envoy, as the agent receives it."""

import aiohttp

from cilia.contracts.gateway_routes import Upstream
from cilia.contracts.gateways import PROBE_PORT
from cilia.envoy.gateway_log import parse_line
from laboratory.wait import wait_until
from services.gateway.resources.environment import safe_upgrades
from tests.gateway.replica.clients import get, load, status_of
from tests.gateway.replica.parts import route


def lines_of(replica, start=b""):
    return [line for batch in replica.logged for line in batch.lines if line.startswith(start)]


async def test_log_has_client_route_and_backend_but_no_credentials(replica):
    await get("/app/a?token=MARK", Authorization="MARK", Cookie="MARK", **{"X-Forwarded-For": "192.0.2.1"})
    await get("/none")
    await wait_until(lambda: len(lines_of(replica)) == 2)
    found, unmatched = map(parse_line, sorted(lines_of(replica)))
    assert (found.route, found.backend, found.request.path) == ("HTTPRoute/shop/app#0", ("127.0.0.1", 8001), "/app/a")
    assert (found.request.head.connection.client, found.request.head.connection.server_port) == ("127.0.0.1", 80)
    assert (unmatched.request.head.status, unmatched.backend) == (404, None)
    assert b"MARK" not in b"".join(lines_of(replica))
    assert 'cilia_gateway_responses_total{code="2xx"} 1.0\n' in (await get("/metrics", PROBE_PORT))[1]


async def test_flood_is_sampled_and_counted_without_hiding_server_errors(replica):
    replica.set_backends(empty := Upstream("shop/empty", 80))
    await replica.apply({"empty": route("empty", empty)})
    async with aiohttp.ClientSession() as session:

        async def request():
            async with session.get("http://127.0.0.1/none") as response:
                return response.status

        async with load(request, clients=16) as results:
            await wait_until(lambda: results.total() > 20_000, seconds=120)
            assert [await status_of("/empty") for _ in range(5)] == [503] * 5
    await wait_until(lambda: len(lines_of(replica, b"503")) == 5)
    assert len(lines_of(replica)) < results.total() / 2
    assert 0.7 < sum(len(each.lines) * each.weight for each in replica.logged) / results.total() < 1.3


async def test_only_a_recent_envoy_forwards_upgrades_other_than_websockets(replica):
    found = [await status_of("/app", connection="upgrade", upgrade=each) for each in ("SPDY/3.1", "unknown")]
    assert found == [400, 403]  # the backend takes only WebSockets
    assert safe_upgrades("1.37.9") == safe_upgrades("") == ("websocket",)
