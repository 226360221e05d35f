"""Policies that require authentication are refused unless the cluster encrypts."""

import msgspec
import pytest

from cilia.contracts.encryption import Phase, Plan, Step
from cilia.contracts.policies import ApplyPolicies, PolicyFile, SyncPolicies
from cilia.runtime.errors import Refused
from services.policy.changes.plan import read_stored
from tests.fakes.etcd import FakeEtcd
from tests.unit.policy.test_requests import KEYS, requests, text

TEXT = text("a", ingress=[{"fromEndpoints": [{}], "authentication": {"mode": "required"}}])
STRICT = dict.fromkeys(("previous", "step", "target"), Step(Phase.STRICT))


def plan(**steps):
    return msgspec.json.encode(Plan(**STRICT | steps))


@pytest.mark.parametrize("stored", [None, b"damaged", *(plan(**{each: Step(Phase.SENDING)}) for each in STRICT)])
async def test_policy_requiring_authentication_is_rejected_without_strict_encryption(stored):
    etcd = FakeEtcd()
    if stored:
        await etcd.put(KEYS.encryption, stored)
    with pytest.raises(Refused, match="cilia encrypt enable") as refused:
        await requests(etcd).apply(ApplyPolicies(TEXT))
    assert refused.value.problem.field == "spec.ingress[0].authentication.mode"
    with pytest.raises(Refused, match="cilia encrypt enable"):
        await requests(etcd).sync(SyncPolicies("git", (PolicyFile("a.json", TEXT),)))
    assert etcd.keys(KEYS.policies) == []


async def test_authentication_policy_is_accepted_during_key_rotation_or_if_unchanged():
    etcd = FakeEtcd()
    calls = requests(etcd)
    await etcd.put(KEYS.encryption, plan(target=Step(Phase.NODES_STRICT, 5)))
    assert (await calls.apply(ApplyPolicies(TEXT))).changes[0].warnings == ()
    calls.store.known.update(read_stored(KEYS, (await etcd.range(KEYS.policies))[0]))
    await etcd.put(KEYS.encryption, plan(target=Step()))
    assert (await calls.apply(ApplyPolicies(TEXT))).changes[0].warnings


@pytest.mark.parametrize("option", ["allow_unenforced", "shadow"])
async def test_forced_or_shadow_mode_authentication_policy_only_warns_without_encryption(option):
    etcd = FakeEtcd()
    (change,) = (await requests(etcd).apply(ApplyPolicies(TEXT, **{option: True}))).changes
    assert "cilia encrypt enable" in change.warnings[0]
    assert (change.unenforced, len(etcd.keys(KEYS.policies))) == ((), 1)
