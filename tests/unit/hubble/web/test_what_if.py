"""Tests the what-if subprocess: its output becomes the response, and it ends when the client
leaves.
"""

import os
import sys
from pathlib import Path

import pytest
from aiohttp import ClientSession

from cilia.flows.relay.live import in_background
from cilia.runtime.errors import BadInput, Unavailable
from laboratory.wait import wait_until
from services.hubble.web import what_if
from services.hubble.web.server import MAX_BODY_BYTES
from services.hubble.web.what_if import evaluate_policies


async def test_oversized_policy_preview_request_returns_413(client: ClientSession) -> None:
    assert await (await client.post("/api/what-if", data=b"[1]")).json() == {"diff": [1], "notes": []}
    async with client.post("/api/what-if", data=bytes(MAX_BODY_BYTES + 1)) as answer:
        assert answer.status == 413


async def test_policy_preview_subprocess_inherits_no_server_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CILIA_TLS", "/listeners")
    trial = await evaluate_policies(
        ["sh"], b'echo "[$CILIA_TLS]"; echo evaluating 9 flows >&2; echo warning: skipped >&2'
    )
    assert (bytes(trial.diff), trial.notes) == (b"[]", ["warning: skipped"])


async def test_policy_preview_distinguishes_invalid_policy_from_subprocess_crash() -> None:
    with pytest.raises(BadInput, match=r"^policy: 3:1: wrong$"):
        await evaluate_policies(["sh"], b"echo '<stdin>:3:1: wrong' >&2; echo 'cilia: 1 error' >&2; exit 2")
    with pytest.raises(Unavailable, match="killed"):
        await evaluate_policies(["sh"], b"kill -9 $$")


async def test_policy_preview_subprocess_memory_and_runtime_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(Unavailable, match="MemoryError"):
        await evaluate_policies([sys.executable], b"bytes(3 << 30)")
    monkeypatch.setattr(what_if, "TIMEOUT_SECONDS", 0.05)
    with pytest.raises(Unavailable, match="timed out after"):
        await evaluate_policies(["sleep", "1000"], b"")


async def test_policy_preview_subprocess_is_killed_when_client_disconnects(tmp_path: Path) -> None:
    async def ask() -> None:
        await evaluate_policies(["sh"], f"echo $$ >{tmp_path}/pid; exec sleep 1000".encode())

    (tmp_path / "pid").touch()
    async with in_background(ask()):
        pid = int(await wait_until((tmp_path / "pid").read_text))
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
