"""Tests that the web server rejects requests without the token, and cross-site requests."""

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientSession
from yarl import URL

from cilia.flows.relay.live import in_background
from cilia.runtime.errors import BadConfig
from laboratory.wait import wait_until
from services.hubble.web import server
from services.hubble.web.api import Api
from services.hubble.web.config import WebConfig
from services.hubble.web.server import read_token
from tests.unit.hubble.web.conftest import TOKEN, Sources

NOBODY: Any = None
API = Api(NOBODY, NOBODY, ())


@pytest.mark.parametrize(
    ("header", "value", "status"),
    [
        ("Authorization", "", 401),
        ("Authorization", "Bearer", 401),
        ("Authorization", f"Bearer {TOKEN[:-1]}", 401),
        ("Authorization", "Bearer ü", 401),
        ("Origin", "https://evil.example", 403),
        ("Origin", "http://127.0.0.1:1", 403),
        ("Origin", "null", 403),
        ("Host", "evil.example", 403),
        ("Host", "127.0.0.1.evil.example", 403),
        ("Sec-Fetch-Site", "cross-site", 403),
        ("Sec-Fetch-Site", "same-site", 403),
    ],
)
async def test_web_ui_rejects_unauthorized_api_calls_and_cors_preflights(
    client: ClientSession, sources: Sources, header: str, value: str, status: int
) -> None:
    for route in API.routes(1):
        for method in (route.method, "OPTIONS"):
            async with client.request(method, route.path, headers={header: value}) as answer:
                assert answer.status == status
                assert not [name for name in answer.headers if name.lower().startswith("access-control")]
    assert not sources.queries


@pytest.mark.parametrize("host", ["localhost:8080", "[::1]:12000", "192.0.2.1", "hubble.example"])
async def test_web_ui_serves_requests_for_its_own_host_names(client: ClientSession, host: str) -> None:
    async with client.get("/api/timeline", headers={"Host": host, "Origin": f"http://{host}"}) as answer:
        assert (answer.status, answer.headers["Cache-Control"]) == (200, "no-store")


async def test_web_ui_serves_only_static_files_without_authentication(client: ClientSession) -> None:
    client.headers.clear()
    async with client.get("/") as answer:
        assert "Hubble" in await answer.text()
    rules = dict(rule.split(" ", 1) for rule in answer.headers["Content-Security-Policy"].split("; "))
    assert (rules["default-src"], {*rules.values()}) == ("'none'", {"'none'", "'self'"})
    for path in ("/../server.py", "/assets/%2e%2e/%2e%2e/server.py", "/assets/../api/timeline"):
        async with client.get(URL(path, encoded=True)) as answer:
            assert answer.status == 401


async def test_web_ui_evicts_idle_unauthenticated_connections_before_authenticated_ones(
    client: ClientSession, port: int, sources: Sources, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "MAX_UNAUTHENTICATED", 1)
    sources.items.put_nowait([])
    async with client.get("/api/flows"):
        (old, first), (new, second) = [await asyncio.open_connection("127.0.0.1", port) for _ in range(2)]
        await wait_until(old.at_eof)
        assert (new.at_eof(), sources.open) == (False, 1)
        first.close()
        second.close()


async def test_web_ui_logs_only_file_path_of_generated_access_token(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", server.log.name)
    async with in_background(server.serve_page(WebConfig(listen="127.0.0.1:0"), API)):
        (file,) = map(Path, await wait_until(lambda: re.findall(r"its token is in (\S+)", caplog.text)))
        assert file.stat().st_mode & 0o777 == 0o600
        assert read_token(file) == read_token(file) not in caplog.text
    assert not file.exists()


async def test_web_ui_port_in_use_is_named_in_error(port: int) -> None:
    with pytest.raises(BadConfig, match=rf"web.listen.*{port}"):
        await server.serve_page(WebConfig(listen=f"127.0.0.1:{port}"), API)


@pytest.mark.parametrize("text", ["", "\n", "secret", "long enough but with spaces"])
def test_web_ui_rejects_weak_access_token(tmp_path: Path, text: str) -> None:
    (tmp_path / "token").write_text(text)
    with pytest.raises(BadConfig, match="16 to 512"):
        read_token(tmp_path / "token")


@pytest.mark.parametrize(("field", "value"), [("listen", "12000"), ("listen", "a:99999"), ("viewers", 0)])
def test_invalid_web_setting_is_named_in_error(field: str, value: Any) -> None:
    with pytest.raises(ValueError, match=field):
        WebConfig(**{field: value})


def test_web_server_defaults_to_loopback_and_can_be_disabled() -> None:
    assert WebConfig().listen.startswith("127.0.0.1:")
    assert server.page_loops(WebConfig(listen=""), NOBODY, NOBODY, NOBODY) == {}


async def test_malformed_http_request_logs_no_traceback(port: int, caplog: pytest.LogCaptureFixture) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET / HTTP/1.1\r\nbad header\r\n\r\n")
    assert b"400" in await reader.read()
    writer.close()
    assert "Traceback" not in caplog.text
