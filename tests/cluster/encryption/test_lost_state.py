"""Neither a damaged file nor an etcd without the plan switches encryption off."""

import asyncio

from cilia.contracts.keys import Keys
from cilia.kvstore import EtcdConfig, connect_kvstore
from laboratory.encryption import encrypt
from laboratory.wait import block_until
from services.agent.encryption.subsystem import NO_PLAN
from services.agent.loader.encryption import LOST_PLAN, PLAN_FILE, read_plan
from tests.cluster import encryption
from tests.cluster.encryption.nodes import NODES, devices_of, public_keys, stopped
from tests.cluster.encryption.traffic import lossless_traffic, lossy_traffic, no_clear_text, pods_on

CLUSTER_CONFIG = encryption.CLUSTER_CONFIG


def test_an_agent_replaces_a_damaged_plan_without_loss(encrypted):
    before, directory = public_keys(encrypted), encrypted.layout.node_state("node1")
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, "node1", "node2")):
        with stopped(encrypted, "agent/node1"):
            (directory / PLAN_FILE).write_text("{")
        block_until(lambda: read_plan(str(directory)) is not LOST_PLAN)
    assert public_keys(encrypted) == before


async def delete_plan(layout):
    async with connect_kvstore(EtcdConfig(endpoints=(layout.etcd,))) as etcd:
        await etcd.delete_many([Keys(layout.name).encryption])


def lose_plan(cluster, policies):
    with stopped(cluster, "service/ipam-1"), cluster.entered():
        asyncio.run(delete_plan(cluster.layout))
    cluster.restart("agent/node1")
    block_until(lambda: NO_PLAN in " ".join(policies.cilia("status").stdout.split()))


def test_nodes_keep_encrypting_while_a_lost_plan_is_enabled_again(encrypted, policies):
    encrypt(encrypted, "rotate")
    with no_clear_text(encrypted), lossy_traffic(pods_on(encrypted, "node1", "node2")) as traffic:
        lose_plan(encrypted, policies)
        traffic.assert_encrypted(encrypted, "node1", "node2")
        encrypt(encrypted, "enable")
        traffic.assert_encrypted(encrypted, "node1", "node2")


def test_encryption_can_be_disabled_after_the_plan_was_lost(encrypted, policies):
    lose_plan(encrypted, policies)
    encrypt(encrypted, "disable")
    assert not any(devices_of(encrypted, node) for node in NODES)
