"""Tests that shadow policies follow changes to the Services that they select."""

import asyncio

import msgspec
from msgspec.structs import replace

from cilia.contracts.flows import RecordedFlow
from cilia.model.policy.language.parse import decode_object, put_in_shadow
from cilia.store.kvstore import Changes, Event, Record, Reset
from tests.fakes.clock import in_fake_time
from tests.unit.model.policy.observed.record import flow, pod
from tests.unit.model.policy.services import (
    KEY,
    by_name,
    row_of,
    service,
    stored,
)
from tests.unit.recorder.test_recorder import KEYS, recording

FLOW = msgspec.convert(flow(pod("x", "client"), pod("x", "db"), "80/TCP"), RecordedFlow)
DB = Record(KEYS.services + service().key, stored(service(selector={"app": "db"})), 1, 1)


@in_fake_time
async def test_shadow_mode_policy_verdict_follows_service_changes() -> None:
    async with recording() as stage:
        row = row_of(by_name())
        stage.policies.commit(6, {KEY: replace(row, document=put_in_shadow(decode_object(row), True).document)})
        await asyncio.sleep(1)
        for step, would_pass in (
            (Reset(1, (DB,)), True),
            (Changes(1, 2, (Event(DB, True),)), False),
            (Changes(2, 3, (Event(DB, False),)), True),
            (Reset(4, ()), False),
        ):
            await stage.shadows.apply_service_changes(step, KEYS.services)
            assert [each.would_be for each in await stage.shadows.evaluate_flows([FLOW])] == [would_pass]
