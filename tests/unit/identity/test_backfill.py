"""Tests that Service backends listed by address get identities immediately, or in a leader's next
round.
"""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from services.identity.backfill import ROUND_SECONDS, Backfill
from tests.fakes.clock import end, in_fake_time, settle


@pytest.mark.parametrize("leads", [True, False])
@in_fake_time
async def test_service_backend_identity_is_allocated_immediately_if_leader_exists(leads: bool) -> None:
    missing = ["cidr:192.0.2.2/32=;reserved:world-ipv4=;"]

    async def reserve(labels: str) -> tuple[int, int]:
        missing.remove(labels)
        return 1, 1

    parts: Any = SimpleNamespace(reserve=reserve, missing_label_sets=missing.copy, leads=leads)
    running = asyncio.create_task(Backfill(parts, parts, parts, parts, lambda: parts.leads).run())
    await settle()
    parts.on_listed()
    await settle()
    assert bool(missing) is not leads
    parts.leads = True
    await asyncio.sleep(1.5 * ROUND_SECONDS)
    assert not missing
    await end(running)
