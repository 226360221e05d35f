"""A reader that pauses stops its sender, instead of filling Envoy's memory."""

from contextlib import ExitStack

import pytest

from cilia.contracts.layer7 import Layer7Rule
from cilia.runtime.net.readiness import writable
from laboratory.wait import block_until
from services.agent.core.flows.http.connections import exceeded_limit
from tests.proxy.resources.peers import accept, read_until, request, status
from tests.proxy.resources.rig import allow

STREAMS = 10


@pytest.mark.parametrize("rule", [allow(), Layer7Rule()], ids=["http", "tcp"])
@pytest.mark.parametrize("is_upload", [False, True])
def test_envoy_uses_under_256_kib_for_stream_whose_reader_pauses(rig, port, listening, rule, is_upload):
    rig.apply(port, rule)
    before, senders = rig.statistic("server.memory_allocated"), []
    with ExitStack() as stack:
        for _ in range(STREAMS):
            client = stack.enter_context(rig.connect(port))
            client.sendall(request(method="PUT", headers=[("Content-Length", is_upload << 40)]))
            read_until(server := stack.enter_context(accept(listening)))
            server.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000000\r\n\r\n")
            senders.append(client if is_upload else server)
        while ready := writable(senders, 0.5):
            for each in ready:
                each.send(bytes(1 << 20))
        assert rig.statistic("server.memory_allocated") - before < STREAMS * (256 << 10)


@pytest.mark.parametrize("headers", [[("Large", "a" * 135_000)], [("Many", "a")] * 1001], ids=["large", "many"])
def test_http_request_with_excessive_headers_is_logged_as_over_the_limit(rig, port, headers):
    rig.apply(port, allow())
    assert status(rig, port, headers=headers) == 431
    (logged,) = block_until(lambda: rig.logged(port))
    assert exceeded_limit(logged.head) == "its headers were too large"
