"""Tests Kubernetes imports with a frozen leader, delayed requests, incomplete lists and etcd data
loss.
"""

import asyncio
import json
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import web
from nats.aio.msg import Msg

from cilia.contracts.loadbalancer import ApplyServices
from cilia.contracts.messages import ProblemCode, Revised
from cilia.contracts.origins import Fence
from cilia.contracts.policies import ApplyPolicies
from cilia.runtime.errors import Refused
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from cilia.store.replica import mirror
from laboratory.kubernetes.fake_api.server import Call, FakeApiServer
from laboratory.kubernetes.fake_api.storage import Json
from laboratory.programs.servers import Server, start_etcd, start_nats
from laboratory.programs.services import Harness
from laboratory.requests import ask
from laboratory.wait import wait_until
from services.kubernetes.imports import owners
from tests.services.kubernetes.imports.rig import Rig
from tests.unit.kubernetes.imports.manifests import CNP, cnp, service


async def deliver(stage: Harness, heard: Json) -> ProblemCode | None:
    """Bring a request to its owner once more, with all the time that it had at first."""
    owner, kind = ("policy", ApplyPolicies) if CNP in heard["text"] else ("loadbalancer", ApplyServices)
    request = kind(heard["text"], author=heard["author"], fence=Fence(**heard["fence"]))
    try:
        await ask(stage.bus, owner, "apply", request, Revised)
    except Refused as refused:
        return refused.problem.code
    return None


async def test_kubernetes_import_writes_from_former_leader_are_rejected(rig: Rig) -> None:
    """A deposed leader resumes with old changes to send, and its earlier requests arrive late."""
    api, stage = rig.api, rig.stage
    api.apply(cnp(port=1), service(node_port=30_001))
    async with (
        rig.overheard() as requests,
        stage.service("kubernetes", "a", api_kubeconfig=str(api.kubeconfig)) as first,
    ):
        await rig.wait_reason("InForce", "Realised")
        await rig.wait_row()
        first.process.send_signal(signal.SIGSTOP)
        try:
            old = [*requests]
            api.apply(cnp(port=2), service(node_port=30_002))
            async with rig.watcher("b"):
                api.apply(cnp(port=3), service(node_port=30_003))
                await rig.wait_reason("InForce", "Realised")
                await rig.settle()
                _, revision = await stage.kvstore.range(rig.keys.policies)
                first.process.send_signal(signal.SIGCONT)
                assert {await deliver(stage, each) for each in old} == {ProblemCode.FORBIDDEN}
                await wait_until(lambda: "steps down" in first.log.read_text())
                for key in (rig.keys.policy(f"{CNP}/shop/db"), f"{rig.keys.services}Service/shop/web"):
                    record = await stage.kvstore.get(key)
                    assert record
                    assert record.mod_revision <= revision
                assert rig.conditions()["InForce"]["reason"] == "Realised"
        finally:
            first.process.send_signal(signal.SIGCONT)


async def test_delayed_kubernetes_import_request_cannot_overwrite_later_request(
    stage: Harness, api: FakeApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Within one leader's term, a delayed request must not recreate a policy deleted after it."""
    monkeypatch.setattr(owners, "RESPONSE_SECONDS", 0.3)
    held, bus = asyncio.Queue[Msg](), stage.bus
    hanging = await bus.subscribe(f"{bus.subjects.request('policy', 'apply')}.*", held.put)
    api.apply(cnp())
    async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)), asyncio.timeout(60):
        late, again = [json.loads((await held.get()).data) for _ in range(2)]
        assert late["fence"]["term"] == again["fence"]["term"]
        api.delete(CNP, "shop/db")
        await bus.unsubscribe(hanging)
        async with stage.inside("policy"):
            assert await deliver(stage, late) is ProblemCode.FORBIDDEN


async def test_oversized_kubernetes_import_batch_is_split_in_halves(stage: Harness, api: FakeApiServer) -> None:
    api.apply(*(cnp(f"p{number}") for number in range(40)))
    async with (
        stage.inside("policy", etcd_max_txn_ops="16"),
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)),
    ):
        await wait_until(lambda: all("status" in each for each in api.all(CNP).values()))
    assert {each["status"]["conditions"][0]["reason"] for each in api.all(CNP).values()} == {"Accepted"}


async def test_missing_or_incomplete_kubernetes_list_deletes_no_imported_objects(rig: Rig) -> None:
    api, lists = rig.api, iter(range(1))

    async def list_none(call: Call, _: web.BaseRequest) -> web.StreamResponse | None:
        if call[:2] != ("list", "ciliumnetworkpolicies") or next(lists, None) is None:
            return None
        return web.json_response({"metadata": {"resourceVersion": str(api.storage.version)}, "items": []})

    api.apply(cnp("kept"), cnp("gone"), service())
    async with rig.watcher():
        await rig.wait_stored("kept", "gone", "web")
    api.delete(CNP, "shop/gone")
    api.refuse("list", "services", 500, times=1000)
    api.refuse("get", "ciliumnetworkpolicies", 500, times=2)
    api.faults.append(list_none)
    async with rig.overheard() as requests, rig.watcher():
        await rig.wait_stored("kept", "web")
        await rig.settle()
    assert [each["keys"] for each in requests] == [[f"{CNP}/shop/gone"]]


class TestWithAnEtcdOfItsOwn:
    @pytest.fixture
    def servers(self, tmp_path: Path) -> Iterator[tuple[Server, Server]]:
        with start_etcd(tmp_path) as etcd, start_nats(tmp_path) as nats:
            yield etcd, nats

    async def test_changes_lost_by_etcd_restore_are_reimported(self, rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
        """The backup is of this very term, so that it has the leader's key and its lease."""
        monkeypatch.setattr(mirror, "RESTORE_SECONDS", 0.0)  # ipam and identity don't run
        etcd, data, backup = rig.stage.etcd, rig.stage.directory / "etcd", rig.stage.directory / "backup"
        rig.api.apply(cnp(port=1), cnp("gone"))
        async with rig.watcher():
            await rig.wait_stored("db", "gone")
            etcd.freeze()
            await asyncio.to_thread(subprocess.check_call, ["cp", "-a", "--sparse=always", str(data), str(backup)])
            etcd.thaw()
            rig.api.delete(CNP, "shop/gone")
            rig.api.apply(cnp(port=2), service())
            await rig.wait_stored("db", "web")
            await rig.wait_reason("InForce", "Realised")
            wanted = await rig.stored()
            etcd.kill()
            data.rename(data.with_name("lost"))
            backup.rename(data)
            await asyncio.to_thread(etcd.start)
            async with connect_kvstore(EtcdConfig(endpoints=(etcd.address,))) as kvstore:
                restored = replace(rig, stage=replace(rig.stage, kvstore=kvstore))

                async def is_healed() -> bool:
                    return await restored.stored() == wanted

                await wait_until(is_healed)
