"""Tests certificate-based permissions in real NATS and etcd. They suffice for a working cluster,
and a compromised agent cannot impersonate a node, component or user, or read their messages.
"""

import asyncio
import json
import os
import re
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

import msgspec
import pytest
from nats.aio.msg import Msg

from cilia.bus import Bus, connect_bus
from cilia.bus.rpc.calls import Calls, serve_node
from cilia.bus.rpc.fanout import Fanout, query_nodes
from cilia.cli.commands.admin.pki_servers import compare_certificates
from cilia.cli.localcluster.credentials import make_credentials
from cilia.contracts.agent import AGENT_ENDPOINT_DELETE, AGENT_STATUS
from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.flows import FlowPage, ListFlows, RecordFlows
from cilia.contracts.history import RevertPolicies, RollbackPolicies
from cilia.contracts.identity_service import (
    AllocateIdentity,
    AllocatePrefixes,
    Published,
    PublishEndpoint,
    ReleaseIdentity,
    WithdrawEndpoint,
)
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.ipam import Granted, GrowBlocks, Heartbeat, TellAddresses, UnregisterNode
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.loadbalancer import ApplyServices, GetObjects, ObjectsGot, ReportHealth, ServicesChanged
from cilia.contracts.messages import Empty, Message, ProblemCode, Revised
from cilia.contracts.permissions import Permissions
from cilia.contracts.policies import ApplyPolicies, DeletePolicies, PoliciesChanged
from cilia.contracts.principals import Principal, Role
from cilia.contracts.realisation import Acknowledgement, Realised, WaitRealised
from cilia.contracts.reports import PROCESS_REPORT
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import (
    ADDRESSES,
    ENDPOINTS,
    IDENTITIES,
    NODES,
    ONE_SHARD,
    POLICIES,
    POOLS,
    PREFIXES,
    RESOLVED,
    STALE_NODES,
    Endpoint,
)
from cilia.flows.relay.live import in_background
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from cilia.runtime.pki.directory import NATS_CONFIG, PkiDirectory
from cilia.store.kvstore import Record, connect_kvstore
from cilia.store.kvstore.users import enforce_permissions
from cilia.table.subscriber import ALL, TableSubscriber
from cilia.table.wire import encode
from laboratory.balancing import manifests
from laboratory.command_line import cilia
from laboratory.programs.secured import as_client_of, as_client_of_etcd, start_secure_etcd, start_secure_nats
from laboratory.programs.servers import free_port
from laboratory.programs.services import Harness
from laboratory.requests import address_of, ask, register
from services import docker

N1, N2 = NodeName("n1"), NodeName("n2")
LABELS = ("app=web", f"{NAMESPACE}=default")
SERVICES = ("ipam", "identity", "policy", "recorder", "operator", "loadbalancer")
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web}
spec: {endpointSelector: {matchLabels: {app: web}}, ingress: [{}]}
"""


@dataclass(frozen=True)
class Secure:
    """A cluster's servers and services, each with its own credentials."""

    stage: Harness
    pki: PkiDirectory

    @asynccontextmanager
    async def connected(self, name: str) -> AsyncIterator[Bus]:
        """Connect as a principal."""
        config = as_client_of(self.stage.nats, self.pki, name)
        async with connect_bus(config, cluster=self.stage.cluster, name=name) as bus:
            yield bus

    def violations(self) -> list[str]:
        """Return what nats-server has refused."""
        log = (self.stage.directory / "nats-server.log").read_text().splitlines()
        return [line for line in log if "Violation" in line]


@pytest.fixture
async def secure(tmp_path: Path) -> AsyncIterator[Secure]:
    """A cluster with TLS; ``observer.witness`` hears everything there."""
    people = ("admin.ann", "admin.bob", "observer.eve", "observer.witness")
    pki = make_credentials(tmp_path / "pki", "test", "agent.n1", "agent.n2", "docker.n1", "docker", *people)
    config = pki.of(Principal(Role.NATS)) / NATS_CONFIG
    settings = json.loads(config.read_text())
    (witness,) = (user for user in settings["authorization"]["users"] if user["user"].endswith("CN=observer.witness"))
    witness["permissions"] = Permissions((), (">",)).settings()
    config.write_text(json.dumps(settings))
    with start_secure_nats(tmp_path, pki) as nats, start_secure_etcd(tmp_path, pki) as etcd:
        await enforce_permissions(as_client_of_etcd(etcd, pki, "keeper"), "test")
        async with (
            connect_bus(as_client_of(nats, pki, "observer.witness"), cluster="test", name="observer.witness") as bus,
            connect_kvstore(as_client_of_etcd(etcd, pki, "keeper")) as kvstore,
            AsyncExitStack() as running,
        ):
            stage = Harness("test", etcd, nats, tmp_path, bus, kvstore)
            for service in SERVICES:
                credentials = str(pki.path / service)
                await running.enter_async_context(stage.inside(service, nats_tls=credentials, etcd_tls=credentials))
            yield Secure(stage, pki)


def endpoint(node: NodeName, number: int = 7) -> Endpoint:
    return Endpoint(node, EndpointId(number), Identity(0), address_of(node, number), namespace="default")


async def test_default_nats_and_etcd_permissions_suffice_for_working_cluster(secure: Secure) -> None:
    async with (
        secure.connected("agent.n1") as agent,
        secure.connected("admin.ann") as ann,
        secure.connected("observer.eve") as eve,
    ):
        node = await register(agent, N1)
        await ask(agent, "ipam", "heartbeat", Heartbeat(N1, node.incarnation), Empty)
        await ask(agent, "ipam", "grow", GrowBlocks(N1, node.incarnation), Granted)
        await ask(agent, "ipam", "addresses", TellAddresses(N1, node.incarnation, ("192.0.2.1",)), Revised)
        pod = await ask(
            agent, "identity", "publish", PublishEndpoint(endpoint(N1), LABELS, node.incarnation), Published
        )
        identity = str(pod.endpoint.identity)
        tables: tuple[TableSubscriber[Any, Any], ...] = (
            TableSubscriber(agent, NODES, [ONE_SHARD]),
            TableSubscriber(agent, PREFIXES, [ONE_SHARD]),
            TableSubscriber(agent, ENDPOINTS, [N1]),
            TableSubscriber(agent, ADDRESSES, [identity]),
            TableSubscriber(agent, RESOLVED, [identity], name=N1),
            *(TableSubscriber(eve, table, ALL) for table in (POLICIES, IDENTITIES, ENDPOINTS, POOLS, STALE_NODES)),
        )
        following = [asyncio.create_task(table.run()) for table in tables]
        async with asyncio.timeout(60):
            for table in tables:
                await table.wait_complete()
            changed = await ask(ann, "policy", "apply", ApplyPolicies(POLICY, author="ann"), PoliciesChanged)
            await tables[4].wait_until(lambda: bool(tables[4].rows(identity)))
        ack = Acknowledgement(N1, {pod.endpoint.identity: changed.revision}, 1, 1)
        await agent.publish(agent.subjects.ack(N1), msgspec.json.encode(ack))
        realised = await ask(ann, "policy", "wait", WaitRealised(changed.revision), Realised)
        assert (realised.complete, [each.node for each in realised.nodes]) == (True, [N1])
        await ask(agent, "recorder", "record", RecordFlows(N1, ()), Empty)
        await ask(
            ann, "loadbalancer", "apply", ApplyServices(json.dumps(manifests.service()), author="ann"), ServicesChanged
        )
        await ask(agent, "loadbalancer", "health", ReportHealth(N1), Empty)
        await ask(eve, "loadbalancer", "get", GetObjects("shop/web"), ObjectsGot)
        await ask(eve, "recorder", "flows", ListFlows(), FlowPage)
        await ask(agent, "identity", "withdraw", WithdrawEndpoint(N1, EndpointId(7)), Revised)
        await asyncio.sleep(2)  # beacons, and whatever else comes by itself
        await ask(ann, "ipam", "unregister", UnregisterNode(N1), Revised)
        for task in following:
            task.cancel()
        await asyncio.gather(*following, return_exceptions=True)
    assert secure.violations() == []


async def test_agent_cannot_impersonate_another_node(secure: Secure) -> None:
    async with secure.connected("agent.n1") as agent, secure.connected("agent.n2") as victim:
        await register(agent, N1)
        other = await register(victim, N2, "192.0.2.2")
        before = await secure.stage.kvstore.range("cilia/")
        forged: tuple[tuple[str, str, Message], ...] = (
            ("identity", "publish", PublishEndpoint(endpoint(N2), LABELS, other.incarnation)),
            ("identity", "withdraw", WithdrawEndpoint(N2, EndpointId(7))),
            ("ipam", "heartbeat", Heartbeat(N2, other.incarnation)),
            ("ipam", "unregister", UnregisterNode(N2)),
            ("recorder", "record", RecordFlows(N2, ())),
            ("loadbalancer", "health", ReportHealth(N2)),
        )
        for service, call, message in forged:
            subject = agent.subjects.request(service, call)
            with pytest.raises(Refused, match="these credentials do not permit"):
                await agent.request(subject, message, Empty, timeout=60)
            with pytest.raises(Refused, match="n1 may not send requests on behalf of 'n2'") as refused:
                await ask_as(agent, N1, subject, message)
            assert refused.value.problem.code is ProblemCode.FORBIDDEN
        after = await secure.stage.kvstore.range("cilia/")

        def written(records: list[Record]) -> list[Record]:
            return [record for record in records if "/nodes/" in record.key or "/endpoints/" in record.key]

        assert written(after[0]) == written(before[0])
    assert len(secure.violations()) == len(forged)


async def test_agent_has_no_permission_to_allocate_or_release_identities(secure: Secure) -> None:
    async with secure.connected("agent.n1") as agent:
        calls: tuple[tuple[str, Message], ...] = (
            ("allocate", AllocateIdentity(LABELS, "n1/7")),
            ("release", ReleaseIdentity(Identity(256), "n2/7")),
            ("prefixes", AllocatePrefixes(("192.0.2.0/24",))),
        )
        for call, message in calls:
            with pytest.raises(Refused, match="these credentials do not permit"):
                await agent.request(agent.subjects.request("identity", call), message, Empty, timeout=60)


@pytest.mark.parametrize("who", ["agent.n1", "observer.eve"])
async def test_only_admins_may_change_services(secure: Secure, who: str) -> None:
    request = ApplyServices("", author=who.partition(".")[2])
    async with secure.connected(who) as bus:
        for call in ("apply", "delete", "mark"):
            with pytest.raises(Refused, match="these credentials do not permit"):
                await bus.request(bus.subjects.request("loadbalancer", call), request, Empty, timeout=60)


async def ask_as(bus: Bus, name: str, subject: str, message: Message) -> None:
    """Make a request of one signer under the name of another."""
    sent = msgspec.Raw(msgspec.json.encode(message))
    async with asyncio.timeout(30):
        while True:
            try:
                await bus.request(f"{subject}.{name}", sent, Empty, timeout=2)  # type: ignore[arg-type]
            except Unavailable:
                await asyncio.sleep(0.05)


async def test_policy_change_requires_admin_acting_under_own_user_name(secure: Secure) -> None:
    changes: tuple[tuple[str, Message], ...] = (
        ("apply", ApplyPolicies(POLICY, author="ann")),
        ("delete", DeletePolicies(("CiliumNetworkPolicy/default/web",), author="ann")),
        ("revert", RevertPolicies(Revision(1), author="ann")),
        ("rollback", RollbackPolicies(Revision(1), author="ann")),
    )
    async with secure.connected("admin.ann") as ann:
        await ask(ann, "policy", "apply", ApplyPolicies(POLICY, author="ann"), PoliciesChanged)
    for name in ("agent.n1", "observer.eve", "admin.bob"):
        async with secure.connected(name) as bus:
            own = name.partition(".")[2]
            for call, message in changes:
                subject = bus.subjects.request("policy", call)
                with pytest.raises(Refused, match="these credentials do not permit"):
                    await bus.request(subject, message, PoliciesChanged, timeout=60)
                with pytest.raises(Refused, match=r"these credentials do not permit|requests on behalf of 'ann'"):
                    await ask_as(bus, own, subject, message)
    records, _ = await secure.stage.kvstore.range("cilia/history/v1/test/policies/")
    assert len(records) == 1


async def test_agent_cannot_publish_cluster_state_or_unsolicited_replies(secure: Secure) -> None:
    heard: list[str] = []

    async def hear(message: Msg) -> None:
        heard.append(message.subject)

    async with secure.connected("agent.n1") as agent:
        witness = secure.stage.bus
        await witness.subscribe(">", hear)
        await witness.flush()
        subjects = agent.subjects
        forbidden: tuple[str, ...] = (
            subjects.delta(NODES, ONE_SHARD),
            subjects.delta_batch(RESOLVED, N2),
            subjects.beacon(RESOLVED),
            subjects.ack(N2),
            subjects.flow("stream", N2),
            subjects.drift(N2),
            subjects.events(N2),
            subjects.shadow(),
            subjects.node(N2, "endpoint-delete"),
            "_INBOX.agent.n2.snapshot",
        )
        for subject in forbidden:
            await agent.publish(subject, b"forged")
        await agent.publish(subjects.ack(N1), b"{}")
        await agent.flush()
        async with asyncio.timeout(30):
            while subjects.ack(N1) not in heard:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        own = {subject for subject in heard if subject in forbidden}
        assert own <= {subjects.beacon(RESOLVED)}  # its owner's
        assert agent.counters.refusals == len(forbidden)


async def test_agent_cannot_make_component_publish_to_forbidden_nats_subject(secure: Secure) -> None:
    heard: list[Msg] = []

    async def hear(message: Msg) -> None:
        heard.append(message)

    async with secure.connected("agent.n1") as agent:
        node = await register(agent, N1)
        subjects = agent.subjects
        targets = (subjects.delta(NODES, "forged"), subjects.delta_batch(NODES, N2), subjects.node(N2, "status"))
        for target in targets:
            await secure.stage.bus.subscribe(target, hear)
        await secure.stage.bus.flush()
        for target in targets:
            heartbeat = msgspec.json.encode(Heartbeat(N1, node.incarnation))
            await agent.publish(f"{subjects.request('ipam', 'heartbeat')}.{N1}", heartbeat, reply=target)
            await agent.publish(subjects.snapshot(NODES, ONE_SHARD), encode(SnapshotRequest()), reply=target)
        for _ in range(2):  # answered after those
            await ask(agent, "ipam", "heartbeat", Heartbeat(N1, node.incarnation), Empty)
        await secure.stage.bus.flush()
        assert [message.subject for message in heard] == []


async def test_agent_can_subscribe_only_to_required_nats_subjects(secure: Secure) -> None:
    async def hear(_message: Msg) -> None:
        pytest.fail("heard")

    async with secure.connected("agent.n1") as agent:
        subjects = agent.subjects
        denied = (
            ">",
            "_INBOX.>",
            "_INBOX.agent.n2.>",
            subjects.every("delta"),
            *(subjects.delta(table) for table in (POLICIES, IDENTITIES, STALE_NODES, ENDPOINTS)),
            subjects.delta(ENDPOINTS, N2),
            subjects.delta_batch(RESOLVED, N2),
            subjects.node(N2),
            subjects.request("policy"),
            subjects.flow("*"),
            subjects.ack(),
            subjects.shadow(),
        )
        for subject in denied:
            await agent.subscribe(subject, hear)
        await agent.flush()
        assert agent.refusals.subscriptions == {subject.lower() for subject in denied}
        tables = ((POLICIES, ONE_SHARD), (IDENTITIES, EVERY_SHARD), (ENDPOINTS, N2), (ENDPOINTS, EVERY_SHARD))
        for table, shard in tables:
            with pytest.raises(Refused, match="these credentials do not permit"):
                await agent.request(subjects.snapshot(table, shard), Empty(), Empty, timeout=60)


async def test_component_reports_missing_nats_subscribe_permission(secure: Secure) -> None:
    """Take away a grant of each, and start another replica."""
    config = secure.pki.of(Principal(Role.NATS)) / NATS_CONFIG
    settings = json.loads(config.read_text())
    for user in settings["authorization"]["users"]:
        if user["user"].rpartition("CN=")[2] in SERVICES:
            subscribe = user["permissions"]["subscribe"]
            subscribe["allow"] = [subject for subject in subscribe["allow"] if ".request." not in subject]
    config.write_text(json.dumps(settings))
    os.kill(secure.stage.nats.pid, signal.SIGHUP)
    for service in SERVICES:
        credentials = str(secure.pki.path / service)
        listen = f"127.0.0.1:{free_port()}"
        running = secure.stage.inside(service, "b", nats_tls=credentials, etcd_tls=credentials, telemetry_listen=listen)
        async with running, asyncio.timeout(60):
            while "the bus denied its subscription" not in await asyncio.to_thread(health, listen):  # noqa: ASYNC110
                await asyncio.sleep(0.05)


async def test_new_ca_signs_only_after_all_components_trust_it(secure: Secure) -> None:
    """The keeper of credentials has renewed them on a machine of his own."""
    kept = PkiDirectory(shutil.copytree(secure.pki.path, secure.pki.path.parent / "kept"), "test")

    async def compared() -> dict[str, bool | None]:
        return {str(each): newest for each, newest in (await compare_certificates(kept, secure.stage.nats.url)).items()}

    absent = dict.fromkeys(("agent.n1", "agent.n2"))
    async with asyncio.timeout(60):
        while await compared() != absent | dict.fromkeys(SERVICES, True):
            pass  # they are starting
    kept.prepare_authority(datetime.now(UTC))
    assert await compared() == absent | dict.fromkeys(SERVICES, False)
    shutil.copytree(kept.path / "ipam", secure.pki.path / "ipam", dirs_exist_ok=True)
    assert await compared() == absent | dict.fromkeys(SERVICES, False) | {"ipam": True}
    where = ("--cluster", "test", "--nats", secure.stage.nats.url, "pki", "rotate", "--directory", str(kept.path))
    switched = await asyncio.to_thread(cilia, *where, "--authority", "switch")
    assert switched.returncode == 1
    assert f"policy: uses an outdated certificate: copy {kept.path}/policy to its machine" in switched.stderr
    assert "ipam:" not in switched.stderr
    assert "next" in kept.authorities()


def health(listen: str) -> str:
    """Ask a service whether it is well."""
    try:
        with urlopen(f"http://{listen}/healthz", timeout=5) as answer:
            return str(answer.read().decode())
    except HTTPError as error:
        return error.read().decode()
    except OSError:
        return ""


async def test_agent_cannot_gain_publish_rights_through_nats_reply_subject(secure: Secure) -> None:
    """As nats-server's ``allow_responses`` would let it."""
    heard: list[str] = []

    async def hear(message: Msg) -> None:
        heard.append(message.subject)

    async with secure.connected("agent.n1") as agent:
        subjects = agent.subjects
        witness = secure.stage.bus
        await witness.subscribe(">", hear)
        await witness.flush()
        own = asyncio.Event()

        async def answer(message: Msg) -> None:
            await agent.publish(message.reply, b"forged")
            own.set()

        await agent.subscribe(subjects.node(N1), answer)
        forged = subjects.delta(NODES, "forged")
        await agent.publish(subjects.node(N1, "addresses-wait"), b"{}", reply=forged)
        async with asyncio.timeout(30):
            await own.wait()
        await agent.publish(subjects.ack(N1), b"{}")
        await agent.flush()
        async with asyncio.timeout(30):
            while subjects.ack(N1) not in heard:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert forged not in heard


async def test_observer_role_can_broadcast_only_permitted_requests_to_agents(secure: Secure) -> None:
    names = [NodeName(f"n{number}") for number in range(1, 200)]
    calls: Calls = {"status": (Empty, lambda _: asyncio.sleep(0, Empty()))}
    async with (
        secure.connected("agent.n1") as agent,
        in_background(serve_node(agent, N1, calls)),
        secure.connected("observer.eve") as eve,
    ):
        await agent.flush()
        census = await query_nodes(eve, names, call=AGENT_STATUS.decoded_as(Empty), timeout=10)
        assert (census.outcomes[N1], type(census.outcomes[N2]), secure.violations()) == (Empty(), NoResponders, [])
        refused = await Fanout(eve, PROCESS_REPORT, Empty()).gather(names, 10)
        assert {*map(type, refused.values())} == {Refused}


async def test_a_docker_driver_manages_only_the_endpoints_of_its_node(secure: Secure) -> None:
    async def respond(_request: Empty) -> Empty:
        return Empty()

    source = "".join(file.read_text() for file in Path(docker.__file__).parent.glob("*.py"))
    constants = re.findall(r"call_nodes?\([^,]+,\s+(?:\w+\.)?AGENT_(\w+)", source)
    used = [name.lower().replace("_", "-") for name in constants]
    assert "endpoint-create" in used
    async with (
        secure.connected("agent.n1") as agent,
        in_background(serve_node(agent, N1, dict.fromkeys(used, (Empty, respond)))),
        secure.connected("docker.n1") as driver,
        secure.connected("docker") as shared,
    ):
        subjects = driver.subjects
        await agent.flush()
        for bus in (driver, shared):
            for call in used:
                assert await bus.request(subjects.node(N1, call), Empty(), Empty) == Empty()
            assert await Fanout(bus, AGENT_ENDPOINT_DELETE, Empty()).gather([N1], 30) == {N1: Empty()}
        assert not secure.violations()
        denied = (
            *(subjects.node(N1, call) for call in ("endpoint-audit", "settings-set", "flows")),
            *(f"{subjects.request(*each)}.n1" for each in (("policy", "apply"), ("policy", "secret-fetch"))),
            subjects.snapshot(POLICIES, ONE_SHARD),
        )
        for bus, others in ((driver, [subjects.node(N2, "endpoint-create")]), (shared, [])):
            for subject in (*denied, *others):
                with pytest.raises(Refused) as refusal:
                    await bus.request(subject, Empty(), Empty)
                assert refusal.value.problem.code is ProblemCode.FORBIDDEN


def test_a_docker_driver_refuses_to_start_with_another_nodes_certificate(tmp_path: Path) -> None:
    pki = make_credentials(tmp_path / "pki", "test", "docker.n1")
    options = (f"--nats=nats://127.0.0.1:{free_port()}", f"--tls={pki.path}/docker.n1")
    ended = cilia(*options, "docker", "serve", "--nodes=n2", f"--socket={tmp_path}/driver")
    assert "the certificate docker.n1 is valid only for n1" in ended.stderr


async def test_nats_reads_a_certificate_directory_whose_path_has_special_characters(tmp_path: Path) -> None:
    directory = tmp_path / "zoë $HOME, #1"
    pki = make_credentials(directory / "pki", "test", "admin.ann")
    with start_secure_nats(directory, pki) as nats:
        async with connect_bus(as_client_of(nats, pki, "admin.ann"), cluster="test", name="admin.ann") as bus:
            with pytest.raises(NoResponders):
                await bus.request(bus.subjects.node(N1, "status"), Empty(), Empty)
