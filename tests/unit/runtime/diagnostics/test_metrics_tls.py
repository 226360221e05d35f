"""Tests TLS for ``/metrics``: client certificates, renewal, and probes in plain HTTP."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from cilia.contracts.principals import Principal, Role
from cilia.runtime.configuration.config import load
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.metrics_tls import MetricsTls
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.tls import KeyPair
from cilia.runtime.pki.authority import issue, make_authority
from laboratory.programs.servers import free_port
from laboratory.wait import wait_until
from services.control_plane.settings import read_plan
from services.ipam.config import Config
from tests.fakes.clock import end

SERVER_NAME = "metrics.example.com"


def write_files(directory: Path) -> KeyPair:
    """Write a server's files from a new authority, and return the credentials of a client."""
    now = datetime.now(UTC)
    authority = make_authority("metrics", now)
    server = issue(authority, Principal(Role.NATS), [SERVER_NAME], now)
    client = issue(authority, Principal(Role.OBSERVER, "prometheus"), [], now)
    for name, data in (("tls.crt", server.certificate), ("tls.key", server.key), ("ca.crt", authority.certificate)):
        (directory / name).write_bytes(data)
    return KeyPair(authority.certificate, client.certificate, client.key)


def settings_for(directory: Path, *, verifies_clients: bool = True) -> MetricsTls:
    return MetricsTls(
        certificate_file=f"{directory}/tls.crt",
        key_file=f"{directory}/tls.key",
        client_ca_file=f"{directory}/ca.crt" if verifies_clients else "",
    )


async def get(port: int, path: str, client: KeyPair | None = None) -> str:
    """Return the response, or the error of the connection."""
    options = {"ssl": client.context(), "server_hostname": SERVER_NAME} if client else {}
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
        try:
            writer.write(f"GET {path} HTTP/1.1\r\n\r\n".encode())
            return (await reader.read()).decode()
        finally:
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()
    except OSError as error:
        return repr(error)


@asynccontextmanager
async def serving(tls: MetricsTls) -> AsyncIterator[int]:
    port, metrics = free_port(), Metrics()
    metrics.gauges("cilia_pods", "more than one TLS record", lambda: [({"pod": str(at)}, 1) for at in range(3000)])
    task = asyncio.create_task(serve_health(f"127.0.0.1:{port}", metrics, lambda: "", tls=tls))

    async def is_up() -> bool:
        return "200 OK" in await get(port, "/healthz")

    try:
        await wait_until(is_up)
        yield port
    finally:
        await end(task)


async def test_metrics_need_tls_while_probes_stay_in_plain_http(tmp_path: Path) -> None:
    client = write_files(tmp_path)._replace(certificate=b"", key=b"")
    async with serving(settings_for(tmp_path, verifies_clients=False)) as port:
        assert (await get(port, "/metrics", client)).endswith('cilia_pods{pod="2999"} 1.0\n')
        for path in ("/metrics", "/metrics?a=b"):
            assert (await get(port, path)).endswith("\r\n\r\nmetrics need TLS; use https on this port\n")
        assert "200 OK" in await get(port, "/livez")
        assert "200 OK" in await get(port, "/healthz", client)


async def test_metrics_refuse_clients_without_a_certificate_of_the_authority(tmp_path: Path) -> None:
    other, client = write_files(tmp_path), write_files(tmp_path)
    async with serving(settings_for(tmp_path)) as port:
        assert "200 OK" in await get(port, "/metrics", client)
        assert "certificate required" in await get(port, "/metrics", KeyPair(client.authorities, b"", b""))
        assert "SSLError" in await get(port, "/metrics", other._replace(authorities=client.authorities))


async def test_metrics_follow_files_that_appear_break_and_rotate(tmp_path: Path) -> None:
    tls = settings_for(tmp_path)
    async with serving(tls) as port:
        assert f"metrics are not served: {tmp_path}/tls.crt: No such file" in tls.tls_warnings()[0]
        assert "403 Forbidden" in await get(port, "/metrics")
        first = write_files(tmp_path)
        assert "200 OK" in await get(port, "/metrics", first)
        (tmp_path / "tls.key").write_bytes(first.key)
        assert "200 OK" in await get(port, "/metrics", first)
        assert "the previous ones stay in use" in tls.tls_warnings()[0]
        second = write_files(tmp_path)
        assert "200 OK" in await get(port, "/metrics", second)
        assert "SSLError" in await get(port, "/metrics", first._replace(authorities=second.authorities))
        assert tls.tls_warnings() == ()


async def test_metrics_server_ends_a_tls_request_whose_head_is_too_long(tmp_path: Path) -> None:
    client = write_files(tmp_path)
    async with serving(settings_for(tmp_path)) as port:
        assert "HTTP/1.1" not in await get(port, "/metrics?" + "a" * 40_000, client)
        assert ssl.TLSVersion.TLSv1_3 is settings_for(tmp_path).current_context().minimum_version


@pytest.mark.parametrize("name", ["certificate_file", "key_file", "client_ca_file"])
def test_incomplete_tls_settings_for_metrics_are_refused(name: str) -> None:
    with pytest.raises(BadConfig, match=rf"telemetry\.{name}' = '/a'.*also needs telemetry\."):
        load(Config, (), {f"CILIA_TELEMETRY_{name.upper()}": "/a"})


def test_single_process_refuses_to_serve_a_components_protected_metrics_without_tls() -> None:
    flags = ["--components=ipam", "--ipam.telemetry-certificate-file=/a", "--ipam.telemetry-key-file=/b"]
    with pytest.raises(BadConfig, match="would serve the metrics of ipam without it"):
        read_plan([*flags, "--telemetry-listen=127.0.0.1:9970"], {})
