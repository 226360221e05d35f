"""Tests that real components get policies, history and flows back in a new epoch."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial

import pytest
from msgspec.structs import replace

from cilia.bus import connect_bus
from cilia.contracts.flows import FlowPage, ListFlows
from cilia.contracts.history import HistoryQuery, PolicyHistory, RollbackPolicies
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.replicas import ReplicaStatus
from cilia.store.kvstore import Txn, connect_kvstore
from cilia.store.replica import saving
from cilia.store.replica.marks import Step, put_mark
from cilia.store.replica.rebuild import begin_recovery
from laboratory.kubernetes.fake_api.server import start_double
from laboratory.programs.services import Harness
from laboratory.requests import ask
from laboratory.wait import wait_until, wait_while
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.archive import __main__ as archive
from services.kubernetes.archive.volume import Volume
from services.kubernetes.saved.state import SavedState
from services.recorder.flow_store import FlowStore
from services.recorder.flow_table import FlowTable
from tests.fakes.clock import end
from tests.unit.recorder.reports import CLOSED
from tests.unit.recorder.test_flow_table import seen

KEYS = Keys("test")


@asynccontextmanager
async def run_epoch(site, api, saved, epoch):
    """Begin an epoch as a manager does, and run components in it."""
    nats, server = site.nats(epoch), site.etcd(epoch)
    metadata, data = {"namespace": "cilia", "name": "cilia-servers"}, {"servers.json": json.dumps({"epoch": epoch})}
    api.apply({"kind": "ConfigMap", "metadata": metadata, "data": data})
    async with AsyncExitStack() as stack:
        direct = replace(site.etcd_config, servers_file=None, endpoints=(server.address,))
        etcd = await stack.enter_async_context(connect_kvstore(direct))
        if await saved.write_back(etcd, epoch):
            history = await begin_recovery(etcd, KEYS, after_history=0, has_saved_state=True)
            await etcd.txn(Txn((), [put_mark(KEYS, "ipam", history, Step.RELEASED)]))  # there are no agents
        site.publish(epoch, [nats], [server])
        bus = await stack.enter_async_context(connect_bus(site.bus_config, cluster="test", name="test"))
        stage = Harness("test", server, nats, site.tls, bus, etcd)
        paths = {"servers_file": site.file, "tls": site.tls}
        settings = {f"{part}_{name}": str(path) for part in ("nats", "etcd") for name, path in paths.items()}
        for name in ("ipam", "identity", "policy", "recorder"):
            await stack.enter_async_context(stage.inside(name, counts_seconds="0.1", **settings))
        yield stage
    server.kill()


async def read_warnings(bus):
    return (await ask(bus, "ipam", "status", Empty(), ReplicaStatus)).warnings


async def read_revisions(bus):
    rows = (await ask(bus, "policy", "history", HistoryQuery(), PolicyHistory)).rows
    return [row.revision for row in reversed(rows) if row.change.steps]


async def read_flows(bus):
    return (await ask(bus, "recorder", "flows", ListFlows(), FlowPage)).flows


def has_records(path, number):
    with closing(Volume(path)) as volume:
        return len([*volume.records()]) >= number


@pytest.mark.parametrize("has_volume", [False, True])
async def test_policies_history_and_flows_survive_the_loss_of_etcd(site, tmp_path, monkeypatch, has_volume):
    monkeypatch.setattr(saving, "SAVE_SECONDS", 0.05)
    monkeypatch.setattr(archive, "RETRY_SECONDS", 0.2)
    for role in ("policy", "loadbalancer", "recorder"):
        (site.tls / role).symlink_to(site.tls)
    async with AsyncExitStack() as stack:
        api = await stack.enter_async_context(start_double(tmp_path))
        client = await stack.enter_async_context(connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))))
        saved, revisions = SavedState(client, namespace="cilia", cluster="test"), []
        async with run_epoch(site, api, saved, "first") as stage:
            config = archive.Config(cluster="test", directory=tmp_path, etcd=site.etcd_config)
            if has_volume:
                stack.push_async_callback(end, asyncio.create_task(archive.run(config)))
            for text in (CLOSED, CLOSED.replace("nobody", "web")):
                request = ApplyPolicies(text, author="ann")
                revisions.append((await ask(stage.bus, "policy", "apply", request, PoliciesChanged)).revision)
            assert await wait_until(partial(read_warnings, stage.bus)) == (saving.LAGGING,)
            table = FlowTable(10, since_ns=1)
            table.add(seen())
            await FlowStore(stage.kvstore, KEYS).write(table, counts=True)
            saver = asyncio.create_task(saved.save_changes(stage.kvstore, "first"))
            await wait_while(partial(read_warnings, stage.bus))
            await end(saver)
            for role in ("policy", "recorder") if has_volume else ():
                await wait_until(partial(has_records, tmp_path / f"test-{role}.sqlite", 2))
        async with run_epoch(site, api, saved, "second") as stage:
            assert await wait_until(partial(read_revisions, stage.bus)) == revisions
            assert await wait_until(partial(read_flows, stage.bus)) == (seen(),)
            assert b"web" in (await stage.kvstore.range(KEYS.policies))[0][0].value
            await ask(stage.bus, "policy", "rollback", RollbackPolicies(revisions[0], "ann"), PoliciesChanged)
            assert b"nobody" in (await stage.kvstore.range(KEYS.policies))[0][0].value
