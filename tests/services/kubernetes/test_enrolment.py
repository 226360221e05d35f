"""Tests that nodes and components get credentials from the issuer that a real nats-server
accepts.
"""

import asyncio
import base64
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest
from aiohttp import web

from cilia.bus import BusConfig
from cilia.contracts.ids import NodeName
from cilia.contracts.principals import Principal, Role
from cilia.contracts.servers import Servers
from cilia.flows.relay.live import in_background
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import replace_file
from cilia.runtime.net.identify import identify
from cilia.runtime.net.readiness import readable
from cilia.runtime.pki.applicant import Applicant
from cilia.runtime.pki.authority import IssuedCert, expiry, issue
from cilia.runtime.pki.client import fetch_renewed
from cilia.runtime.pki.errors import NotRenewed
from cilia.runtime.pki.renewal import choose_newer
from cilia.runtime.pki.secret import peer_entry
from cilia.runtime.process.lifecycle import supervise
from laboratory.kubernetes.fake_api.objects import node
from laboratory.kubernetes.fake_api.server import Call, FakeApiServer
from laboratory.wait import wait_until, wait_while
from services.agent.base.config import Config as AgentConfig
from services.agent.features.enrolment import EnrolmentSubsystem
from services.kubernetes.enrolment.issuer import NODE_NAME
from tests.fakes.clock import end
from tests.services.kubernetes.issuers import NAMESPACE, RunningIssuer, running_issuer


async def review_token(call: Call, request: web.BaseRequest) -> web.StreamResponse | None:
    """Take a token for that of the agent on the node which it spells."""
    if call.plural != "tokenreviews":
        return None
    spec = (await request.json())["spec"]
    user = {"username": f"system:serviceaccount:{NAMESPACE}:cilia-agent", "extra": {NODE_NAME: [spec["token"]]}}
    return web.json_response({"status": {"authenticated": True, "audiences": spec["audiences"], "user": user}})


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("services.kubernetes.enrolment.issuer.RELOAD_SECONDS", 0.02)


@pytest.fixture
async def issuer(api: FakeApiServer, tmp_path: Path) -> AsyncIterator[RunningIssuer]:
    api.faults.append(review_token)
    api.apply(node("node1"), node("node2"))
    async with running_issuer(api.kubeconfig, tmp_path / "issuer") as running:
        yield running


def unpack(api: FakeApiServer, name: str, directory: Path) -> Path:
    directory.mkdir()
    for file, data in api.get("Secret", f"{NAMESPACE}/{name}")["data"].items():
        (directory / file).write_bytes(base64.b64decode(data))
    return directory


def certificate(credentials: Path) -> bytes:
    return (credentials / "tls.crt").read_bytes()


def reviews(api: FakeApiServer) -> int:
    return sum(call.plural == "tokenreviews" for call in api.calls)


async def test_new_node_gets_nats_credentials_despite_one_dead_certificate_issuer(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path
) -> None:
    with pytest.raises(Unavailable, match=r"there is no Node new\.example"):
        await issuer.enrol(tmp_path / "new", "new.example")
    issuers = ("127.0.0.1:1", issuer.config.listen)
    applicant = Applicant(tmp_path / "new", tmp_path / "new/tls")
    applying = asyncio.create_task(applicant.keep_renewed(lambda: issuers, Broadcast()))
    try:
        api.apply(node("new.example"))
        await wait_until((applicant.directory / "tls.key").exists)
    finally:
        await end(applying)
    assert str(identify(applicant.directory)) == "agent.new-example"
    await wait_until(lambda: issuer.lets_in(applicant.directory))


async def test_agent_turns_to_a_new_issuer_without_waiting_for_a_hung_one(
    issuer: RunningIssuer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def publish(address: str) -> None:
        replace_file(tmp_path / "servers.json", msgspec.json.encode(Servers(epoch="a", issuers=(address,))))

    monkeypatch.setattr("cilia.runtime.pki.client.REQUEST_SECONDS", 3600)
    proof, tls = (await issuer.enrol(tmp_path / "node", "node2")).parent, tmp_path / "fresh"
    nats = BusConfig(servers_file=tmp_path / "servers.json", tls=tls)
    config = AgentConfig(node=NodeName("node2"), ipv4="192.0.2.2", nats=nats, enrolment_directory=proof)
    with socket.create_server(("127.0.0.1", 0)) as hung:
        async with in_background(supervise(EnrolmentSubsystem(config).loops(), stop=asyncio.Event())):
            publish(f"127.0.0.1:{hung.getsockname()[1]}")
            await wait_until(lambda: readable([hung]))
            publish(issuer.config.listen)
            await wait_until((tls / "tls.key").exists)
    assert (tls / "tls.key").stat().st_mode & 0o777 == 0o600
    await wait_until(lambda: issuer.lets_in(tls))


async def test_node_gets_certificate_only_for_its_own_name(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path
) -> None:
    stolen = await issuer.enrol(tmp_path / "thief", "node2")
    api.delete("Node", "node2")
    api.apply(node("node2"), node("node.2"), node("node-2"))
    await wait_until(lambda: "agent.node-2" in issuer.users)
    await issuer.enrol(tmp_path / "thief", "node1")
    assert str(identify(stolen)) == "agent.node1"
    with pytest.raises(
        Unavailable, match=r"would get the certificate name agent\.node-2, which Node node-2 already uses"
    ):
        await issuer.enrol(tmp_path / "twin", "node.2")


async def test_deleted_node_certificate_stays_revoked_when_its_name_is_reused(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path
) -> None:
    former = await issuer.enrol(tmp_path / "former", "node1")
    await wait_until(lambda: issuer.lets_in(former))
    api.delete("Node", "node1")
    await wait_until(lambda: "agent.node1" not in issuer.users)
    api.apply(node("node1"))
    await wait_until(lambda: "agent.node1" in issuer.users)
    later = await issuer.enrol(tmp_path / "later", "node1")
    await wait_until(lambda: issuer.lets_in(later))
    assert not await issuer.lets_in(former)


async def test_certificate_is_reissued_only_if_expiring_or_corrupt(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = tmp_path / "node1"
    first = certificate(await issuer.enrol(own, "node1"))
    assert (certificate(await issuer.enrol(own, "node1")), reviews(api)) == (first, 1)
    (own / "tls/tls.key").write_text("half")
    second = certificate(await issuer.enrol(own, "node1"))
    with monkeypatch.context() as aged:
        aged.setattr("cilia.runtime.pki.renewal.RENEW_BEFORE", timedelta(days=500))
        third = certificate(await issuer.enrol(own, "node1"))
    assert len({first, second, third}) == 3
    await wait_until(lambda: issuer.lets_in(own / "tls"))


async def test_node_with_issued_certificate_keeps_working_while_api_server_is_down(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path
) -> None:
    credentials = await issuer.enrol(tmp_path / "node1", "node1")
    await api.stop()
    await issuer.nats.restart()
    await issuer.enrol(tmp_path / "node1", "node1")
    await wait_until(lambda: issuer.lets_in(credentials))
    with pytest.raises(Unavailable, match="the API server is unavailable"):
        await issuer.enrol(tmp_path / "node2", "node2")
    await api.start()
    await issuer.enrol(tmp_path / "node2", "node2")


async def test_empty_kubernetes_node_list_revokes_no_node_certificate(
    issuer: RunningIssuer, api: FakeApiServer
) -> None:
    async def list_nothing(call: Call, _: web.BaseRequest) -> web.StreamResponse | None:
        empty = {"metadata": {"resourceVersion": str(api.storage.version)}, "items": []}
        return web.json_response(empty) if call[:2] == ("list", "nodes") else None

    api.faults.append(list_nothing)
    api.refuse("watch", "nodes", 410)
    api.cut()
    await wait_until(lambda: sum(call[:3] == ("get", "nodes", "node1") for call in api.calls) >= 2)
    assert "agent.node1" in issuer.users


async def test_deleting_credentials_secret_revokes_old_credentials(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path
) -> None:
    former, users = unpack(api, "cilia-admin", tmp_path / "former"), issuer.users
    await wait_until(lambda: issuer.lets_in(former))
    api.delete("Secret", f"{NAMESPACE}/cilia-admin")
    await wait_until(lambda: issuer.users != users)
    later = unpack(api, "cilia-admin", tmp_path / "later")
    await wait_until(lambda: issuer.lets_in(later))
    assert not await issuer.lets_in(former)


async def test_observer_secret_has_read_only_credentials(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path
) -> None:
    credentials = unpack(api, "cilia-observer", tmp_path / "observer")
    assert str(identify(credentials)) == "observer.kubectl"
    await wait_until(lambda: issuer.lets_in(credentials))


async def test_upgrade_gives_secret_encryption_key_only_to_policy_and_mesh_components(
    api: FakeApiServer, tmp_path: Path
) -> None:
    async with running_issuer(api.kubeconfig, tmp_path / "old"):
        authority = api.get("Secret", f"{NAMESPACE}/cilia-authority")
    older = {name: value for name, value in authority["data"].items() if name != "secrets.key"}
    api.apply({**authority, "data": older})
    async with running_issuer(api.kubeconfig, tmp_path / "new"):
        found = {
            each["metadata"]["name"]: each["data"]
            for each in api.all("Secret").values()
            if "secrets.key" in each["data"]
        }
    assert found.keys() == {"cilia-authority", "cilia-policy", "cilia-mesh"}
    (key,) = {data["secrets.key"] for data in found.values()}
    assert found["cilia-authority"] == {**older, "secrets.key": key}


async def test_concurrent_certificate_issuers_converge_without_further_writes(
    api: FakeApiServer, tmp_path: Path
) -> None:
    api.faults.append(review_token)
    api.apply(node("node1"))
    async with AsyncExitStack() as stack:
        starts = (stack.enter_async_context(running_issuer(api.kubeconfig, tmp_path / name)) for name in "ab")
        one, other = await asyncio.gather(*starts)
        writes, calls = len(api.writes), len(api.calls)
        await wait_until(lambda: len(api.calls) > calls + 4 * len(api.all("Secret")))
        assert len(api.writes) == writes
        credentials = await one.enrol(tmp_path / "node1", "node1")
        policy = unpack(api, "cilia-policy", tmp_path / "policy")
        for each in (credentials, policy):
            await wait_until(lambda each=each: other.lets_in(each))  # type: ignore[misc]
    assert set(api.get("Secret", f"{NAMESPACE}/cilia-trust")["data"]) == {"ca.crt"}


async def test_issuer_renews_a_remote_clusters_certificate_until_it_is_replaced(
    issuer: RunningIssuer, api: FakeApiServer, tmp_path: Path
) -> None:
    keys, now, west = unpack(api, "cilia-authority", tmp_path / "keys"), datetime.now(UTC), Principal(Role.PEER, "west")
    authority = IssuedCert((keys / "cluster.crt").read_bytes(), (keys / "cluster.key").read_bytes())
    held = issue(authority, west, (), now - timedelta(days=400)).certificate

    async def renew() -> bytes:
        with suppress(NotRenewed):
            return await asyncio.to_thread(fetch_renewed, issuer.config.listen, held, keys / "cluster.crt")
        return b""

    assert expiry(choose_newer(held, await renew(), authority.certificate)) > now + timedelta(days=364)
    (keys / peer_entry(west)).write_bytes(issue(authority, west, (), now).certificate)
    data = {file.name: base64.b64encode(file.read_bytes()).decode() for file in keys.glob("*")}
    api.apply({"kind": "Secret", "metadata": {"namespace": NAMESPACE, "name": "cilia-authority"}, "data": data})
    await wait_while(renew)
