"""etcd clients follow the servers file, and fail over while members come and go."""

from contextlib import aclosing

import pytest
from msgspec.structs import replace

from cilia.runtime.configuration.servers_file import ServersFile
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import connect_kvstore
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.errors import KvstoreError
from cilia.store.kvstore.schema import message
from laboratory.programs import servers
from laboratory.wait import wait_until


async def test_etcd_of_another_epoch_is_refused(site):
    site.publish("b", etcd=[site.etcd("a")])
    with pytest.raises(Unavailable):
        async with connect_kvstore(replace(site.etcd_config, timeout_seconds=0.5)):
            pass


async def test_etcd_client_of_a_component_uses_no_etcd_after_its_epoch(site):
    site.publish("a", etcd=[site.etcd("a")])
    file = ServersFile(site.file)
    with file.one_epoch():
        async with connect_kvstore(site.etcd_config) as etcd:
            site.publish("b", etcd=[site.etcd("b")])
            file.reload()
            with pytest.raises(Unavailable, match="epoch a has ended"):
                await etcd.put("key", b"")


async def change_members(site, name, **fields):
    channel, request = Channel(site.etcd_config), message(f"{name}Request")(**fields)
    try:
        return await channel.call(f"Cluster/{name}", request, f"{name}Response", idempotent=True)
    except (KvstoreError, Unavailable):
        return None
    finally:
        await channel.close()


async def test_etcd_client_skips_a_learner_and_survives_the_replacement_of_every_member(site, monkeypatch):
    options = ("--strict-reconfig-check=false", "--election-timeout=500")
    first, peer = site.etcd("a", *options), f"http://127.0.0.1:{servers.free_port()}"
    site.publish("a", etcd=[first])
    added = await change_members(site, "MemberAdd", peerURLs=[peer], isLearner=True)
    voter, learner = sorted(added.members, key=lambda each: each.isLearner)
    monkeypatch.setattr(servers, "_is_healthy", servers._answers)
    second = site.etcd(
        *("a", *options, "--name=two", "--initial-cluster-state=existing"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        f"--initial-cluster=one={voter.peerURLs[0]},two={peer}",
    )
    site.publish("a", etcd=[second, first])
    config = replace(site.etcd_config, timeout_seconds=15)
    async with connect_kvstore(config) as writer, connect_kvstore(config) as holder, connect_kvstore(config) as etcd:
        revision = await writer.put("key", b"1")
        assert await holder.keep_alive(await writer.grant(60))
        async with aclosing(etcd.watch("key", revision)) as batches:
            values = (event.record.value async for batch in batches for event in batch.events)
            assert await anext(values) == b"1"
            await wait_until(lambda: change_members(site, "MemberPromote", ID=learner.ID))
            await change_members(site, "MemberRemove", ID=voter.ID)
            await wait_until(lambda: not first.running)
            site.publish("a", etcd=[second])
            await writer.get("key")
            await writer.put("key", b"2")
            assert await anext(values) == b"2"
            await values.aclose()
        assert [each.endpoint for each in await writer.members(config)] == [second.address]
