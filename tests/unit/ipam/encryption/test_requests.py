"""Tests ipam's validation of WireGuard keys, encryption changes and settings."""

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.encryption import ChangeEncryption, Phase
from cilia.contracts.ids import Incarnation
from cilia.contracts.ipam import RegisterNode
from cilia.contracts.tables import Staleness, WireguardKey
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig, Refused, Unavailable
from services.ipam.config import Config
from services.ipam.encryption.settings import Settings
from tests.fakes.clock import in_fake_time, settle
from tests.fakes.encrypting_agent import new_key
from tests.unit.ipam.encryption.rig import KEYS, running

KEY = WireguardKey(0, "B" * 42 + "A=", 51871)


@pytest.mark.parametrize(
    ("keys", "field"),
    [
        ((replace(KEY, slot=2),), "slot"),
        ((replace(KEY, port=0),), "port"),
        ((replace(KEY, public_key="AAAA"),), "public_key"),
        ((replace(KEY, public_key="A" * 43 + "="),), "public_key"),
        ((replace(KEY, public_key="B" * 43 + "="),), "public_key"),
        ((KEY, new_key()), "slot"),
        ((KEY, replace(KEY, slot=1)), "public_key"),
    ],
)
@in_fake_time
async def test_invalid_wireguard_key_error_names_field(keys: tuple[WireguardKey, ...], field: str) -> None:
    async with running() as rig:
        with pytest.raises(Refused, match=f"invalid: {field} "):
            await (await rig.agent(1)).publish(keys)


@in_fake_time
async def test_wireguard_key_from_outdated_node_registration_is_rejected() -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        await agent.publish((replace(KEY, since_ns=1),))
        revision = rig.etcd.revision
        await agent.publish((KEY,))
        assert rig.etcd.revision == revision
        assert rig.cache.nodes[agent.name].wireguard[0].since_ns > 1
        agent.incarnation = Incarnation(agent.incarnation - 1)
        with pytest.raises(Refused, match="no longer valid"):
            await agent.publish(())


@in_fake_time
async def test_node_cannot_claim_wireguard_key_or_address_of_another_live_node() -> None:
    async with running() as rig:
        first, second = await rig.agent(1), await rig.agent(2)
        await first.publish((KEY,))
        await second.publish((new_key(),))
        with pytest.raises(Refused, match="'n1' already has this WireGuard key"):
            await second.publish((KEY,))
        moved = await rig.ipam.register(RegisterNode(second.name, "192.0.2.1", incarnation=second.incarnation))
        assert moved.node.wireguard == ()
        with pytest.raises(Refused, match="'n1' already has a WireGuard key for this address"):
            await second.publish((new_key(),))
        rig.etcd.set(KEYS.stale_node(first.name), msgspec.json.encode(Staleness(1, 0)))
        await settle()
        await second.publish((new_key(),))


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (ChangeEncryption(Phase.SENDING), "must be off, strict"),
        (ChangeEncryption(rotate=True), "no keys to rotate"),
        (ChangeEncryption(skip=("n1",)), "no change of encryption is in progress"),
        *((ChangeEncryption(Phase.STRICT, skip=(name,)), "there is no node") for name in ("n2", "b/", "b/n1", "")),
    ],
)
@in_fake_time
async def test_invalid_encryption_change_stores_nothing(change: ChangeEncryption, text: str) -> None:
    async with running() as rig:
        await rig.agent(1)
        with pytest.raises(Refused, match=text):
            await rig.requests.change(change)
        assert rig.etcd.value(KEYS.encryption) is None


@in_fake_time
async def test_retried_key_rotation_request_starts_no_second_rotation() -> None:
    async with running() as rig:
        await rig.change(Phase.STRICT)
        (await rig.agent(1)).thawed.clear()
        assert [(await rig.change(rotate=True)).plan.target.key_step for _ in range(2)] == [5, 5]


@pytest.mark.parametrize("value", [b"\xff", b"{}", b'{"step":{"phase":"future"}}'])
@in_fake_time
async def test_unreadable_encryption_state_blocks_node_registration_until_replaced(value: bytes) -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        rig.etcd.set(KEYS.encryption, value)
        with pytest.raises(Unavailable, match="is unreadable"):
            await rig.ipam.register(RegisterNode(agent.name, "192.0.2.1"))
        assert (await rig.change(Phase.STRICT)).plan.is_settled
        assert [plan.step.phase for plan in agent.plans[1:]] == [Phase.STRICT]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("encryption", "on"),
        ("wireguard_port", "65535"),
        ("encryption_exempt_ports", "0"),
        ("encryption_exempt_ports", ",".join(map(str, range(1, 16)))),
    ],
)
def test_invalid_encryption_setting_error_names_the_setting(name: str, value: str) -> None:
    with pytest.raises(BadConfig, match=f"setting '{name}'"):
        Settings.from_config(load(Config, (), {f"CILIA_{name.upper()}": value}, program="cilia-ipam"))
