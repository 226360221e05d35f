"""The export's TLS connections to a collector that hangs."""

import asyncio
import socket
import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.contracts.principals import Principal, Role
from cilia.runtime.pki.authority import issue, make_authority
from laboratory.wait import wait_until
from services.hubble.otlp import export
from tests.kubernetes.test_client import open_sockets
from tests.unit.hubble.otlp.test_export import exporting
from tests.unit.hubble.otlp.test_records import DROP


@pytest.fixture
def trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """A server's context with a certificate that aiohttp trusts."""
    authority = make_authority("test", now := datetime.now(UTC))
    issued = issue(authority, Principal(Role.NATS), ["127.0.0.1"], now)
    (tmp_path / "server.pem").write_bytes(issued.certificate + issued.key)
    client = ssl.create_default_context(cadata=authority.certificate.decode())
    monkeypatch.setattr("aiohttp.connector._SSL_CONTEXT_VERIFIED", client)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    return context


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"], ids=["headers", "body"])
async def test_timed_out_otlp_export_closes_its_tls_socket(
    trusted: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch, sent: bytes
) -> None:
    monkeypatch.setattr("asyncio.constants.SSL_SHUTDOWN_TIMEOUT", 3600.0)
    monkeypatch.setattr(export, "ATTEMPTS", 1)

    def accept() -> ssl.SSLSocket:
        connection = trusted.wrap_socket(listener.accept()[0], server_side=True)
        connection.recv(65536)
        connection.sendall(sent)
        return connection

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        before = open_sockets()
        async with exporting(f"https://127.0.0.1:{listener.getsockname()[1]}", 2) as line:
            line.send(DROP)
            with await asyncio.to_thread(accept):
                await line.fates()
                await wait_until(lambda: len(open_sockets() - before) == 1, seconds=5)  # the collector's end
