"""Tests that the Kubernetes reflector matches a fresh list after any changes, disconnections and
replays.
"""

import asyncio
import tempfile
from pathlib import Path
from unittest import mock

from aiohttp import web
from hypothesis import given, settings
from hypothesis import strategies as st

from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.kubernetes.fake_api.server import Call, FakeApiServer, line, start_double
from laboratory.wait import wait_until
from services.kubernetes.api import reflector
from tests.unit.kubernetes.api.following import follow

FAULTS = ("cut", "compact", "bookmark", "replay", "half a line", "410", "429", "500", "away", "restore", "token")
ACTS = st.tuples(st.sampled_from(("put",) * 6 + ("delete",) * 3 + FAULTS), st.integers(0, 4), st.booleans())
"""Act, the object or amount that it concerns, and whether the reflector gets time after it."""


def stumble(api: FakeApiServer, back: int, cut_bytes: int) -> None:
    """Have the next watch tell again what was told, and end, maybe within a line."""

    async def fault(call: Call, _: web.BaseRequest) -> web.StreamResponse | None:
        if call.verb != "watch":
            return None
        api.faults.remove(fault)
        version = int(call.query["resourceVersion"])
        if not api.storage.compacted <= version <= api.storage.version:
            return None
        changes = api.storage.since(max(version - back, api.storage.compacted))[:3]
        told = b"".join(line(each.type, each.object) for each in changes)
        return web.Response(body=told[: len(told) - cut_bytes])

    api.faults.append(fault)
    api.cut()


async def play(acts: list[tuple[str, int, bool]], directory: Path) -> None:
    async with start_double(directory) as api:
        api.apply(namespace("stays"))
        restore = api.storage.backup()
        async with follow(api.kubeconfig, page_objects=2) as follower:
            for step, (act, number, pauses) in enumerate(acts):
                if act == "put":
                    api.apply(namespace(f"n{number}", v=str(step)))
                elif act == "delete" and api.get("Namespace", f"n{number}"):
                    api.delete("Namespace", f"n{number}")
                elif act in ("replay", "half a line"):
                    stumble(api, number, 0 if act == "replay" else 7)
                elif act.isdecimal():
                    api.refuse("watch" if number % 2 else "list", "namespaces", int(act), times=number)
                    api.cut()
                elif act in ("away", "restore"):
                    await api.stop()
                    if act == "restore":
                        restore()
                        follower.reflector.problem = "not tried since"
                        await wait_until(lambda: "connect" in follower.reflector.problem, seconds=20)
                    await api.start()
                elif act == "token":
                    api.issue_token(f"token{step}")
                elif act != "delete":
                    {"cut": api.cut, "compact": api.storage.compact, "bookmark": api.bookmark}[act]()
                await asyncio.sleep(0.005 if pauses else 0)
            api.apply(namespace("last"))
            await follower.wait_equal(api)
            assert "stays" not in follower.told


@settings(max_examples=25, deadline=None)
@given(st.lists(ACTS, min_size=8, max_size=30))
def test_kubernetes_reflector_matches_fresh_list_after_any_event_sequence(acts: list[tuple[str, int, bool]]) -> None:
    hurried = mock.patch.multiple(reflector, FIRST_BACKOFF_SECONDS=0.001, MAX_BACKOFF_SECONDS=0.005)
    with tempfile.TemporaryDirectory() as directory, hurried:
        asyncio.run(play(acts, Path(directory)))
