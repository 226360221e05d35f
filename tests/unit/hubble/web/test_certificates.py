"""Tests HTTPS: a user's client certificate replaces the token, and credentials reload without a
restart.
"""

import asyncio
import shutil
import socket
import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientError, ClientSession

from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.principals import HUBBLE_HOST
from cilia.runtime.net.tls import Credentials
from cilia.runtime.pki.directory import PkiDirectory, read_principals
from laboratory.wait import wait_until
from tests.unit.hubble.web.conftest import TOKEN, Sources


@pytest.fixture
def settings(tmp_path: Path) -> dict[str, Any]:
    for authority in ("ours", "theirs"):
        make_credentials(tmp_path / authority, "test", "observer.ann", "agent.node1")
    return {"tls": tmp_path / "ours/hubble"}


async def ask(port: int, trusted: Path, shown: Path | None, **headers: str) -> int:
    context = ssl.create_default_context(cafile=trusted / "hubble/ca.crt")
    if shown:
        context.load_cert_chain(shown / "tls.crt", shown / "tls.key")
    async with (
        ClientSession(f"https://127.0.0.1:{port}", headers=headers) as client,
        client.get("/api/timeline", ssl=context, server_hostname=HUBBLE_HOST) as answer,
    ):
        return answer.status


async def test_web_ui_waives_token_only_for_user_certificates_from_cluster_ca(port: int, tmp_path: Path) -> None:
    ours = tmp_path / "ours"
    assert await ask(port, ours, ours / "observer.ann") == 200
    assert await ask(port, ours, ours / "observer.ann", Origin="https://evil.example") == 403
    assert await ask(port, ours, ours / "agent.node1") == 401
    assert await ask(port, ours, None) == 401
    assert await ask(port, ours, None, Authorization=f"Bearer {TOKEN}") == 200
    with pytest.raises(ClientError):
        await ask(port, ours, tmp_path / "theirs/observer.ann")


async def test_web_ui_uses_new_ca_from_next_tls_handshake(port: int, tmp_path: Path) -> None:
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    shutil.copytree(theirs / "hubble", ours / "hubble", dirs_exist_ok=True)
    assert await ask(port, theirs, theirs / "observer.ann") == 200
    with pytest.raises(ClientError):
        await ask(port, theirs, ours / "observer.ann")


async def test_certificate_revocation_closes_open_web_ui_stream(port: int, tmp_path: Path, sources: Sources) -> None:
    ours = tmp_path / "ours"
    context = Credentials(shutil.copytree(ours / "observer.ann", tmp_path / "stolen")).context()
    async with (
        ClientSession(f"https://127.0.0.1:{port}") as client,
        client.get("/api/flows", ssl=context, server_hostname=HUBBLE_HOST),
    ):
        assert sources.open
        PkiDirectory(ours, "test").revoke(read_principals(["observer.ann"]), datetime.now(UTC))
        await wait_until(lambda: not sources.open)
    assert await ask(port, ours, tmp_path / "stolen") == 401


async def test_web_ui_tls_session_resumption_is_disabled(port: int, tmp_path: Path) -> None:
    context = Credentials(tmp_path / "ours/observer.ann").context()

    def visit(session: ssl.SSLSession | None) -> ssl.SSLSession | None:
        with context.wrap_socket(socket.socket(), server_hostname=HUBBLE_HOST, session=session) as connection:
            connection.connect(("127.0.0.1", port))
            connection.sendall(b"GET /api/timeline HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert b"200 OK" in connection.recv(100)
            assert not connection.session_reused
            return connection.session

    await asyncio.to_thread(lambda: visit(visit(None)))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises((ssl.SSLError, ConnectionError)):
        await asyncio.to_thread(visit, None)


async def test_web_ui_connections_without_tls_handshake_are_evicted(
    port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cilia.runtime.net.listener.MAX_HANDSHAKES", 1)
    silent, writer = await asyncio.open_connection("127.0.0.1", port)
    assert await ask(port, tmp_path / "ours", tmp_path / "ours/observer.ann") == 200
    await wait_until(silent.at_eof)
    writer.close()
