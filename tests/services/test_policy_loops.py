"""Tests the policy component's loops with a fake engine, whose policies each allow a
single label.
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import msgspec

from cilia.bus import Bus, BusConfig
from cilia.bus.rpc.calls import Calls, serve_node
from cilia.contracts.agent import AwaitPolicy
from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.policies import ApplyPolicies, DeletePolicies, PoliciesChanged
from cilia.contracts.realisation import Acknowledgement, Realised, WaitRealised
from cilia.contracts.tables import Endpoint, Node, PolicyEntry, PolicyKey, PolicyObject, SubjectKey
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.names import NameLists
from cilia.model.policy.stored.directory import RemoteRows
from cilia.runtime.errors import Refused
from cilia.runtime.process.lifecycle import supervise
from cilia.store.kvstore import EtcdConfig
from laboratory.programs.services import Harness
from laboratory.requests import ask
from services.policy.__main__ import run_replica
from services.policy.changes.reading import ParsedPolicies
from services.policy.config import Config
from services.policy.resolution.dry_run import DesiredPolicies, EntryCounts
from services.policy.resolution.events import Event, IdentityEvent, PolicyEvent
from services.policy.resolution.resolver import ResolverCounters
from services.policy.resolution.subject_changes import ResolvedChanges

ANY = PolicyKey(False, Identity(0), 0, 0, 0)
ALLOW = PolicyEntry(False, 1)
WEB = Identity(300)
N1 = NodeName("n1")


class OneRule:
    """Every identity with a label that some policy names has one entry."""

    def __init__(self) -> None:
        self.rows: dict[str, dict[SubjectKey, PolicyEntry]] = {}
        self.counters = ResolverCounters()
        self.clear()

    def current(self) -> Engine:
        return Engine()

    def clear(self) -> None:
        self._labels: dict[Identity, frozenset[str]] = {}
        self._policies: dict[str, str] = {}
        self._entries: dict[SubjectKey, PolicyEntry] = {}

    def load(self, events: Sequence[Event]) -> None:
        self.apply_events(events)

    def apply_events(self, events: Sequence[Event]) -> ResolvedChanges:
        for event in events:
            match event:
                case PolicyEvent(key, row):
                    self._policies[key] = row.document if row is not None else ""
                case IdentityEvent(identity, labels):
                    self._labels[identity] = frozenset(map(str, labels or ()))
                case _:
                    pass
        named = set(self._policies.values())
        entries = {SubjectKey(identity, ANY): ALLOW for identity, labels in self._labels.items() if labels & named}
        before, self._entries = self._entries, entries
        self.rows.clear()
        for subject, entry in entries.items():
            self.rows.setdefault(str(subject.subject), {})[subject] = entry
        gone: dict[SubjectKey, PolicyEntry | None] = {key: None for key in before if key not in entries}
        rows = gone | {key: entry for key, entry in entries.items() if before.get(key) != entry}
        return ResolvedChanges(frozenset(key.subject for key in rows), rows)

    def is_quick(self, events: Sequence[Event]) -> bool:
        return False

    def size(self, subject: Identity) -> int:
        return len(self.rows.get(str(subject), {}))

    def patterns_of(self, subject: Identity) -> NameLists:
        return frozenset()

    def dry_run_sizes(self, desired: DesiredPolicies) -> EntryCounts:
        return EntryCounts({}, {})

    def dry_run_cookies(self, desired: DesiredPolicies, subject: Identity) -> Counter[int]:
        return Counter()

    def drop_dry_run(self, desired: DesiredPolicies) -> None:
        pass

    def explain(self, request: ExplainFlow, nodes: Sequence[Node], remote: RemoteRows) -> Explained:
        raise Refused(Problem(ProblemCode.NOT_FOUND, request.source.name))


@asynccontextmanager
async def policy_service(stage: Harness) -> AsyncIterator[None]:
    def parse(request: ApplyPolicies, _edited: object) -> ParsedPolicies:
        row = PolicyObject("CiliumNetworkPolicy", "default", "web", request.text, applied_ns=time.time_ns())
        return ParsedPolicies([row], {})

    config = Config(
        cluster=stage.cluster,
        nats=BusConfig(urls=(stage.nats.url,)),
        etcd=EtcdConfig(endpoints=(stage.etcd.address,)),
    )
    running = asyncio.create_task(run_replica(config, OneRule(), parse))
    try:
        yield
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def place_web(stage: Harness) -> None:
    keys, row = Keys(stage.cluster), Endpoint(N1, EndpointId(7), WEB, "10.0.0.7")
    await stage.kvstore.put(keys.identity(WEB), b"k8s:app=web;")
    await stage.kvstore.put(keys.endpoint(N1, EndpointId(7)), msgspec.json.encode(row))


async def apply(stage: Harness, text: str) -> PoliciesChanged:
    return await ask(stage.bus, "policy", "apply", ApplyPolicies(text), PoliciesChanged)


async def wait(stage: Harness, revision: int, seconds: float) -> Realised:
    return await ask(stage.bus, "policy", "wait", WaitRealised(Revision(revision), seconds), Realised)


async def acknowledge(bus: Bus, revision: int) -> None:
    ack = Acknowledgement(N1, {WEB: Revision(revision)}, 1, time.time_ns())
    await bus.publish(bus.subjects.ack(N1), msgspec.json.encode(ack))


@asynccontextmanager
async def agent(bus: Bus, *lacking: int) -> AsyncIterator[None]:
    """An agent that has all policy in force up to the first revision that it lacks."""

    async def prove(request: AwaitPolicy) -> Empty:
        if any(revision <= request.revision for revision in lacking):
            raise Refused(Problem(ProblemCode.UNAVAILABLE, "not yet"))
        return Empty()

    stop = asyncio.Event()
    calls: Calls = {"policy-wait": (AwaitPolicy, prove)}
    running = asyncio.create_task(supervise({"agent": lambda: serve_node(bus, N1, calls)}, stop=stop))
    try:
        yield
    finally:
        stop.set()
        await running


async def test_wait_for_policy_rollout_ends_when_last_affected_node_acknowledges(stage: Harness) -> None:
    async with policy_service(stage):
        await place_web(stage)
        async with agent(stage.bus):
            await wait(stage, 0, 5)
        applied = await apply(stage, "k8s:app=web")
        late = await wait(stage, applied.revision, 0.2)
        assert (late.complete, late.stragglers) == (False, (N1,))
        waiting = asyncio.create_task(wait(stage, applied.revision, 5))
        await asyncio.sleep(0.1)
        await acknowledge(stage.bus, applied.revision)
        done = await waiting
        assert done.complete
        assert done.nodes[0].endpoints == 1
        assert 0 < done.nodes[0].milliseconds < 5000
        assert (await wait(stage, 0, 1)).revision == applied.revision


async def test_lost_policy_acknowledgement_is_recovered_by_polling_node(stage: Harness) -> None:
    async with policy_service(stage):
        await place_web(stage)
        applied = await apply(stage, "k8s:app=web")
        async with agent(stage.bus):
            assert (await wait(stage, applied.revision, 5)).complete


async def test_restarted_policy_component_polls_nodes_for_enforced_revision(stage: Harness) -> None:
    async with policy_service(stage):
        await place_web(stage)
        applied = await apply(stage, "k8s:app=web")
    async with policy_service(stage):
        async with agent(stage.bus, applied.revision):
            assert (await wait(stage, applied.revision, 1)).stragglers == (N1,)
        async with agent(stage.bus):
            assert (await wait(stage, applied.revision, 5)).complete
            assert (await wait(stage, 0, 5)).revision == applied.revision


async def test_rollout_of_policy_revision_affecting_no_node_completes_immediately(stage: Harness) -> None:
    async with policy_service(stage), agent(stage.bus):
        await place_web(stage)
        applied = await apply(stage, "k8s:app=nobody")
        assert (await wait(stage, applied.revision, 1)).complete
        deleted = await ask(stage.bus, "policy", "delete", DeletePolicies((applied.changes[0].key,)), PoliciesChanged)
        assert (await wait(stage, deleted.revision, 1)).complete
