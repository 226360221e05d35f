"""Tests the flows that the agent derives from a real Envoy's access log."""

import ssl
from contextlib import suppress

import pytest
from msgspec.structs import replace

from cilia.contracts.layer7 import Layer7Rule
from cilia.envoy.access_log import MAX_LINE, MAX_PATH
from cilia.model.http.files import ACCESS_LOG, LogSettings
from laboratory.wait import block_until
from tests.proxy.resources.conftest import listening, port, program, rig, server
from tests.proxy.resources.peers import accept, ask, read_until, request
from tests.proxy.resources.rig import CLIENT, SERVER, SETTINGS, allow
from tests.unit.agent.core.flows.access_log import Pipeline

__all__ = ["listening", "port", "program", "rig", "server"]


async def flows_of(rig, port, lines):
    """Wait for a number of lines about a port. No line of the whole log may be damaged."""
    block_until(lambda: len(rig.logged(port)) >= lines)
    pipeline, log = Pipeline(), (rig.directory / ACCESS_LOG).read_bytes()
    flows = await pipeline.see(log)
    assert (len(rig.logged(port)), pipeline.requests.counters.damaged) == (lines, 0)
    assert max(map(len, log.split(b"\n"))) < MAX_LINE
    return [flow for flow in flows if port in (flow.source_port, flow.destination_port)]


@pytest.mark.parametrize("version", [4, 6])
async def test_http_flows_have_normalised_path_and_real_client_address(rig, port, server, version):
    rig.apply(port, allow(path="/public/.*", cookie=2**32 - 1))
    headers = [("X-Forwarded-For", "192.0.2.1"), ("X-Envoy-Original-Path", "/forged")]
    with rig.connect(port, version) as client:
        assert [ask(client, path, headers=headers) for path in ("//public/a?b", "/public/%2e%2e/admin")] == [200, 403]
    flows = await flows_of(rig, port, 2)
    assert [(flow.source, flow.http.url, flow.http.status, flow.verdict, flow.policy) for flow in flows] == [
        (CLIENT[version], "http://a.test/public/a", 0, "forwarded", "policy 4294967295"),
        (SERVER[version], "http://a.test/public/a", 200, "forwarded", ""),
        (CLIENT[version], "http://a.test/admin", 0, "dropped", ""),
        (SERVER[version], "http://a.test/admin", 403, "forwarded", ""),
    ]
    assert all(flow.http.latency_us for flow in flows[1::2])


async def test_flows_from_envoy_access_log_omit_credentials(rig, port, server):
    rig.apply(port, allow())
    cases = [
        *(
            {"path": each}
            for each in ("/?marker", "/#marker", "/a%2fb?marker", "http://u:marker@a.test/", "u:marker@a")
        ),
        *({"host": each} for each in ("u:marker@a.test", "marker" * 99 + "@a.test")),
        {"headers": [("Authorization", "marker"), ("Cookie", "marker")]},
    ]
    passed = []
    for case in cases:
        with rig.connect(port) as client:
            passed.append(ask(client, **case) == 200)
    flows = await flows_of(rig, port, len(cases))
    assert "marker" not in repr(flows)
    assert [flow.verdict == "forwarded" for flow in flows if not flow.is_reply] == passed


def _http2(**fields):
    """Return a connection's first request, without checks of its values (RFC 7541, 6.2.2)."""
    pairs = {":method": "GET", ":scheme": "http", ":authority": "a", ":path": "/"} | fields
    block = b"".join(
        b"\0" + b"".join(bytes([len(each.encode())]) + each.encode() for each in pair) for pair in pairs.items()
    )
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
    return preface + len(block).to_bytes(3) + b"\1\5\0\0\0\1" + block


async def test_http_request_query_and_headers_cannot_corrupt_access_log_line(rig, port, monkeypatch):
    monkeypatch.setattr(
        "tests.proxy.resources.rig.SETTINGS", replace(SETTINGS, log=LogSettings(query=True, headers=("A",)))
    )
    rig.apply(port, allow(path="/none"))
    sent = [request("/?q=1", headers=[("a", "b\tü")]), request("/" + "x" * 9000, headers=[("a", "x" * 9000)])]
    for text in ("x\rb:c", "x\n y", "x y", "\x1b[0m", "ü"):
        sent += [request(f"/{text}"), request(method=text), request(host=text), request(headers=[("a", text)])]
        sent += [_http2(**{name: f"/{text}"}) for name in (":path", ":method", ":authority", "a")]
    for count, each in enumerate(sent, 1):
        with rig.connect(port) as client:
            client.sendall(each)
            block_until(lambda count=count: len(rig.logged(port)) >= count)
    plain, long, *odd = (flow.http for flow in await flows_of(rig, port, len(sent)) if not flow.is_reply)
    assert (plain.query, plain.headers) == ("q=1", (("a", "b%09%C3%BC"),))
    assert (len(long.path), long.is_truncated) == (MAX_PATH, True)
    assert all((each.method + each.url).isprintable() and dict(each.headers).keys() <= {"a"} for each in odd)


async def test_long_lived_http_stream_is_reported_once_while_still_open(rig, port, listening):
    rig.apply(port, allow())
    with rig.connect(port) as client:
        client.sendall(request())
        with accept(listening) as upstream:
            read_until(upstream)
            upstream.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            assert [flow.http.status for flow in await flows_of(rig, port, 1)] == [0, 200]
    assert [flow.http.status for flow in await flows_of(rig, port, 2)] == [0, 200]


def _hello(name):
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    return sent.read()


async def test_arbitrary_sni_cannot_corrupt_envoy_access_log_line(rig, port, listening):
    rig.apply(port, Layer7Rule(cookie=5, server_names=("good.test",)))
    for name in ("bad.test", "a\r\nb.test"):
        with rig.connect(port) as client:
            client.sendall(_hello(name))
            assert read_until(client) == b""
    with rig.connect(port) as client:
        client.sendall(_hello("good.test"))
        with accept(listening):
            assert len(await flows_of(rig, port, 3)) == 3
    assert [(flow.http.url, flow.verdict, flow.policy) for flow in await flows_of(rig, port, 4)] == [
        ("tls://bad.test", "dropped", ""),
        ("tls://invalid:a__b.test", "dropped", ""),
        ("tls://good.test", "forwarded", "policy 5"),
    ]
