"""Tests which rows ``identity.republish`` writes."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest

from cilia.contracts.identity_service import RepublishEndpoints
from cilia.contracts.ids import Identity, Revision
from cilia.runtime.errors import Refused
from cilia.store.kvstore.limits import Limits
from services.identity.republication import Republication
from tests.fakes.clock import in_fake_time
from tests.unit.identity.test_requests import KEYS, N1, row, service

WEB = ("app=web",)


async def republish(*endpoints, is_recovering=True):
    requests, etcd, incarnation = await service()
    etcd.limits = Limits(2, 10_000)
    requests.cache.put(KEYS.identity(Identity(256)), b"k8s:app=web;", Revision(1))
    barrier = cast(Any, SimpleNamespace(is_recovering=is_recovering, is_rebuilt=True))
    handler = Republication(replace(requests, barrier=barrier))
    written = (await handler.republish(RepublishEndpoints(N1, incarnation, endpoints))).written
    assert etcd.keys(KEYS.endpoints) == [KEYS.endpoint(N1, each) for each in written]
    return written


@in_fake_time
async def test_only_pods_with_unchanged_identities_are_written_and_only_in_a_recovery():
    same = [(row(id=each, identity=256), WEB) for each in (1, 2, 3)]
    others = (row(id=4, identity=256), ("app=db",)), (row(id=5, identity=257), WEB)
    assert await republish(*same, *others) == (1, 2, 3)
    assert await republish(*same, is_recovering=False) == ()


@pytest.mark.parametrize(("field", "value"), [("node", "n2"), ("ipv4", "10.0.1.9")])
@in_fake_time
async def test_row_of_another_node_or_block_is_refused(field, value):
    with pytest.raises(Refused, match=value):
        await republish((row(identity=256, **{field: value}), WEB))
