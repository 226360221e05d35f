"""Tests how a replica assigns host versions, against a fake etcd."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import json

from cilia.contracts.host_policy import VERSION_MARK, ConfirmHosts, HostReport, HostState, ListHosts
from cilia.contracts.inspection import Spread
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.permissions import of_agent
from cilia.contracts.realisation import Acknowledgement, WaitKnown
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import Node, PolicyObject, Staleness, SubjectKey
from cilia.model.policy.language.parse import parse_policies
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Txn, put
from cilia.store.replica.marks import Step, put_mark
from services.policy.config import Config
from services.policy.hosts.plan import MAX_EARLIER, Planner
from services.policy.hosts.progress import find_lacking, find_unsettled, with_host_problem
from services.policy.resolution.confirming_nodes import ConfirmingNodeFinder
from services.policy.rollout import assembly
from services.policy.rollout.assembly import HostAssigner
from services.policy.rollout.requests import HostRequests, catch_up, write_records
from tests.fakes.etcd import FakeEtcd
from tests.unit.policy.changes_of import identity
from tests.unit.policy.replica import KEYS, Replica, put_fact, replica

KEY = KEYS.policy("CiliumClusterwideNetworkPolicy//a")


def manifest(spec: str, metadata: str = "name: a", kind: str = "CiliumClusterwideNetworkPolicy") -> str:
    version = "cilia.io/v1" if kind == "CiliaEnforcement" else "cilium.io/v2"
    return f"apiVersion: {version}\nkind: {kind}\nmetadata: {{{metadata}}}\nspec: {{{spec}}}"


def allow(port: int, metadata: str = "name: a", labels: str = "") -> str:
    rule = f"{{toPorts: [{{ports: [{{port: '{port}'}}]}}]}}"
    return manifest(f"nodeSelector: {{matchLabels: {{{labels}}}}}, ingress: [{rule}]", metadata)


class Rig:
    """A leader, and the writes of the other components."""

    def __init__(self, one: Replica, config: Config) -> None:
        self.etcd, self.informer, self.hosts, self.config = one.etcd, one.informer, one.informer.hosts, config
        self.requests, self.prefixes = HostRequests(one.informer), AsyncMock()
        self.assigner = HostAssigner(one.informer, config, self.prefixes)

    async def until(self, holds) -> None:
        async with asyncio.timeout(30):
            while not holds():  # noqa: ASYNC110 - the conditions have no common event
                await asyncio.sleep(0.002)

    async def settle(self) -> None:
        def is_idle() -> bool:
            plan = Planner(self.hosts, self.config, 0).plan()
            return not (plan.writes or plan.missing or self.hosts.stored.manual_revision)

        await catch_up(self.informer)
        await self.until(is_idle)

    def store(self, text: str, *others) -> None:
        (parsed,) = parse_policies(text)
        row = PolicyObject(parsed.kind, "", parsed.name, parsed.document)
        self.etcd.apply(Txn((), (put(KEYS.policy(parsed.key), json.encode(row)), *others)))

    async def apply(self, text: str, *others):
        self.store(text, *others)
        await self.settle()
        return self.row()

    async def join(self, node: str, **fields):
        self.etcd.set(KEYS.node(node), json.encode(Node(node, "192.0.2.1", **{"has_host_firewall": True} | fields)))
        await self.settle()
        return self.row(node)

    async def report_confirmed(self) -> None:
        row = self.row()
        await self.requests.report(HostReport("n1", HostState.CONFIRMED, row.wanted, row.wanted, row.attempt))
        await self.settle()

    def row(self, node: str = "n1"):
        return self.hosts.table.changelog.rows.get(node, {}).get(node)

    def resolved(self) -> set[int]:
        shards = self.informer.resolver.rows.items()
        return {int(shard) for shard, rows in shards if SubjectKey(int(shard), VERSION_MARK) in rows}


@asynccontextmanager
async def leader(**settings):
    async with replica(FakeEtcd()) as one, asyncio.TaskGroup() as group:
        one.informer.hosts.is_enabled = True
        rig = Rig(one, Config(**settings))
        running = group.create_task(rig.assigner.run())
        await rig.join("n1")
        yield rig
        running.cancel()


async def test_host_version_follows_a_node_that_is_labelled_relabelled_and_removed() -> None:
    async with leader() as rig:
        assert await rig.apply(allow(22, labels="role: edge")) is None
        assert await rig.join("k", in_kubernetes="k") is None
        assert "labels" in rig.hosts.describe("k").reason
        rig.etcd.set(KEYS.node_labels + "k", json.encode(NodeLabels({"role": "edge"})))
        wanted = (await rig.join("n1", labels=("role=edge",))).wanted
        assert rig.resolved() == {wanted} == {rig.row("k").wanted}
        rig.etcd.remove(KEYS.node_labels + "k")
        assert ((await rig.join("n1")).wanted, rig.row("k").wanted) == (0, wanted)
        for node in ("k", "n1"):
            rig.etcd.remove(KEYS.node(node))
        await rig.settle()
        assert (rig.etcd.keys(KEYS.hosts.root), rig.resolved(), rig.row()) == ([KEYS.hosts.head], set(), None)
        assert (await rig.join("n1", labels=("role=edge",))).wanted == wanted


async def test_only_changes_of_verdicts_start_a_probation() -> None:
    spec = "nodeSelector: {}, ingress: [{fromCIDRSet: [{cidrGroupRef: lan}]}]"
    async with leader() as rig:
        first = await rig.apply(manifest(spec))
        assert await rig.apply(manifest(f"{spec}, description: x", "name: a, labels: {b: c}")) == first
        assert await rig.apply(allow(1, "name: b, annotations: {cilia.io/shadow: 'true'}")) == first
        assert await rig.apply(manifest("externalCIDRs: [10.0.0.0/8]", "name: x", "CiliumCIDRGroup")) == first
        assert await rig.apply(manifest("mode: always", "name: cluster", "CiliaEnforcement")) == first
        second = await rig.apply(manifest("externalCIDRs: [10.0.0.0/8]", "name: lan", "CiliumCIDRGroup"))
        third = await rig.apply(manifest("audit: true", "name: cluster", "CiliaEnforcement"))
        assert len({first.wanted, second.wanted, third.wanted}) == 3
        assert (await rig.apply(manifest("mode: never", "name: cluster", "CiliaEnforcement"))).wanted == 0


async def test_host_versions_that_a_silent_agent_may_have_confirmed_stay_resolved() -> None:
    async with leader() as rig:
        versions = [(await rig.apply(allow(port))).wanted for port in range(1, 9)]
        assert {versions[0], *versions[-2:]} < rig.resolved()
        assert len(rig.resolved()) == MAX_EARLIER + 1
        await rig.report_confirmed()
        assert rig.resolved() == {versions[-1]}


@pytest.mark.parametrize("cause", ["request", "annotation", "setting"])
async def test_host_version_needs_its_author_until_some_node_has_confirmed_it(cause: str) -> None:
    async with leader(host_confirmation="manual" if cause == "setting" else "auto") as rig:
        text = allow(22, "name: a, annotations: {cilia.io/confirm: manual}" if cause == "annotation" else "name: a")
        assert (await rig.apply(text, *([put(KEYS.hosts.manual, b"")] if cause == "request" else []))).needs_author
        assert (await rig.apply(allow(80, "name: b"))).needs_author
        assert (await rig.join("n2")).needs_author
        await rig.requests.confirm(ConfirmHosts(("n1",)))
        assert (rig.row().author_confirmed, rig.row("n2").author_confirmed) == (True, False)
        await rig.report_confirmed()
        assert not (await rig.join("n3")).needs_author
        assert (await rig.apply(allow(81, "name: b"))).needs_author is (cause == "setting")


@pytest.mark.parametrize("change", ["deletion", "no annotation", "selector", "node label"])
async def test_removing_a_manual_policy_needs_its_author_even_if_another_node_has_the_result(change: str) -> None:
    manual = "name: a, annotations: {cilia.io/confirm: manual}"
    async with leader() as rig:
        await rig.join("n1", labels=("a=b",))
        await rig.apply(allow(80, "name: b"))
        other = await rig.join("n2")
        await rig.requests.report(HostReport("n2", HostState.CONFIRMED, other.wanted, other.wanted, other.attempt))
        await rig.apply(allow(22, manual, "a: b"))
        await rig.report_confirmed()
        if change == "deletion":
            rig.etcd.remove(KEY)
        elif change == "node label":
            await rig.join("n1")
        else:
            rig.store(allow(22, manual, "a: c") if change == "selector" else allow(23, labels="a: b"))
        await rig.settle()
        assert rig.row().needs_author
        assert rig.row().wanted != rig.hosts.enforced("n1")


async def test_manual_policy_needs_its_author_when_it_spreads_from_one_node_to_all() -> None:
    async with leader(host_confirmation="manual") as rig:
        await rig.join("n2")
        await rig.apply(allow(22, labels="kubernetes.io/hostname: n1"))
        await rig.report_confirmed()
        await rig.apply(allow(22))
        assert (rig.row("n2").needs_author, (await rig.join("n3")).needs_author) == (True, False)


def warnings_of(rig: Rig, *, leading: bool = True) -> tuple[str, ...]:
    return assembly.HostRollout(Mock(election=Mock(leading=leading)), rig.config, rig.informer, rig.prefixes).warnings


async def test_status_names_the_nodes_that_are_late_rolled_back_or_wait_for_a_user(monkeypatch) -> None:
    async with leader(host_confirmation="manual") as rig:
        row = await rig.apply(allow(22))
        assert warnings_of(rig) == ()
        monkeypatch.setattr(assembly, "GRACE_SECONDS", -1)
        assert "n1: host policy Pending: its agent has not reported" in warnings_of(rig)[0]
        monkeypatch.undo()
        for state, text in (("Probation", "run 'cilia policy confirm' to keep it"), ("RolledBack", "why")):
            await rig.requests.report(HostReport("n1", HostState(state), 0, row.wanted, row.attempt, "why"))
            await rig.settle()
            assert (warnings_of(rig), warnings_of(rig, leading=False)) == ((f"n1: host policy {state}: {text}",), ())
        await rig.report_confirmed()
        assert warnings_of(rig) == ()


@pytest.mark.parametrize(("in_agent", "text"), [(True, assembly.ONLY_IN_AGENT), (False, assembly.ONLY_HERE)])
async def test_each_replica_warns_of_an_agent_with_the_opposite_setting(in_agent: bool, text: str) -> None:
    async with leader() as rig:
        rig.hosts.is_enabled = not in_agent
        await rig.join("n1", has_host_firewall=in_agent)
        assert warnings_of(rig) == warnings_of(rig, leading=False) == (f"n1: {text}",)
        await rig.join("n1", has_host_firewall=not in_agent)
        assert (warnings_of(rig), bool(rig.hosts.index.labels)) == ((), rig.hosts.is_enabled)


async def test_node_stops_counting_as_confirmed_when_an_agent_without_a_firewall_takes_over() -> None:
    async with leader() as rig:
        await rig.apply(allow(22))
        await rig.report_confirmed()
        await rig.join("n1", has_host_firewall=False)
        assert (rig.hosts.describe("n1").state, rig.hosts.enforced("n1")) == (HostState.SUSPENDED, 0)


async def test_host_policy_is_not_in_force_while_a_node_keeps_a_deleted_cidr_group() -> None:
    async with leader() as rig:
        await rig.apply(manifest("externalCIDRs: [10.0.0.0/8]", "name: lan", "CiliumCIDRGroup"))
        await rig.apply(manifest("nodeSelector: {}, ingress: [fromCIDRSet: [cidrGroupRef: lan]]"))
        await rig.report_confirmed()
        rig.etcd.remove(KEYS.policy("CiliumCIDRGroup//lan"))
        await rig.settle()
        host = rig.hosts.describe("n1")
        assert find_lacking(rig.hosts, KEYS.object_key(KEY), ["n1"], {"n1": host}) == [host]


@pytest.mark.parametrize("is_rebuilt", [False, True])
async def test_confirmed_node_is_unknown_while_its_agent_is_away_but_not_when_it_restarts(is_rebuilt: bool) -> None:
    def problem() -> str:
        unsettled = run_sync(find_unsettled(rig.hosts, ["n1"]))
        lacking = find_lacking(rig.hosts, KEYS.object_key(KEY), ["n1"], unsettled)
        return with_host_problem(rig.hosts, Spread(1, 0), lacking).host_state

    async with leader() as rig:
        await rig.apply(allow(22))
        await rig.report_confirmed()
        row = await rig.join("n1")
        assert not problem()
        if not is_rebuilt:
            rig.etcd.set(KEYS.stale_node("n1"), json.encode(Staleness(1)))
        await rig.join("n1", is_absent=is_rebuilt)
        assert (problem(), (await rig.requests.confirm(ConfirmHosts())).confirmed) == ("Unknown", ())
        seen = rig.hosts.changes
        rig.etcd.remove(KEYS.stale_node("n1"))
        assert (await rig.join("n1"), problem()) == (row, "")
        assert rig.hosts.changes > seen  # which wakes --wait


async def test_probation_of_a_dead_agent_counts_as_rolled_back() -> None:
    async with leader() as rig:
        row = await rig.apply(allow(22))
        await rig.requests.report(HostReport("n1", HostState.PROBATION, 0, row.wanted, row.attempt, deadline_ns=1))
        assert (await rig.requests.confirm(ConfirmHosts())).retried == ("n1",)


async def test_damaged_host_policy_does_not_open_its_nodes() -> None:
    async with leader() as rig:
        row = await rig.apply(allow(22))
        rig.etcd.set(KEY, b"\xff")
        await rig.settle()
        assert (rig.row(), rig.resolved()) == (row, {row.wanted})
        assert "damaged" in rig.hosts.describe("n1").reason


@pytest.mark.parametrize("prefix", [KEYS.hosts.documents, KEYS.hosts.versions, KEYS.hosts.assignments])
async def test_damaged_host_records_are_written_again(prefix: str) -> None:
    async with leader() as rig:
        row = await rig.apply(allow(22))
        rig.etcd.set(*rig.etcd.keys(prefix), b"{")
        await rig.settle()
        assert rig.resolved() == {row.wanted} == {rig.row().wanted}


async def test_deleting_a_host_policy_opens_its_nodes_while_identity_is_down() -> None:
    async with leader() as rig:
        await rig.join("n2", labels=("a=b",))
        await rig.apply(allow(22))
        rig.prefixes.reserve_node_identities.side_effect = Unavailable("identity", "it is down")
        rig.store(allow(80, "name: b", "a: b"))
        rig.etcd.remove(KEY)
        await rig.until(lambda: rig.assigner.problem and not rig.row().wanted)
        assert rig.row("n2").wanted


async def test_former_leader_cannot_overwrite_newer_host_assignments() -> None:
    async with leader() as rig:
        row = await rig.apply(allow(22))
        rig.etcd.set(KEYS.hosts.head, b"")
        assert not await write_records(rig.informer, {KEYS.hosts.assignments + "n1": None})
        assert rig.row() == row


async def test_restored_etcd_keeps_confirmed_host_version_and_assigns_nothing_until_recovered() -> None:
    async with leader() as rig:
        backup = rig.etcd.back_up()
        row = await rig.apply(allow(22))
        await rig.requests.confirm(ConfirmHosts())
        await rig.report_confirmed()
        rig.etcd.restore(backup)
        for component in ("ipam", "identity"):
            rig.etcd.set(KEYS.history(component), b"0")
        await rig.until(lambda: rig.etcd.value(KEYS.history("policy")))
        for component in ("ipam", "identity"):
            rig.etcd.set(KEYS.history(component), b"1")
        await rig.until(lambda: rig.hosts.epoch == 2)
        await asyncio.sleep(0.05)
        assert (rig.row(), rig.resolved()) == (None, {row.wanted})
        again = await rig.apply(allow(22), put_mark(KEYS, "ipam", 1, Step.RELEASED))
        assert (again.wanted, again.attempt, again.author_confirmed) == (row.wanted, row.attempt, False)


@pytest.mark.parametrize(("section", "confirming"), [("ingress", ()), ("ingressDeny", ("n1",))])
async def test_new_pod_waits_for_the_nodes_whose_host_policy_names_it(section: str, confirming: tuple) -> None:
    async with leader() as rig:
        row = await rig.apply(manifest(f"nodeSelector: {{}}, {section}: [{{fromEndpoints: [matchLabels: {{a: b}}]}}]"))
        await rig.report_confirmed()
        revision, ledger = put_fact(rig.etcd, identity(300, "k8s:a=b")), rig.informer.ledger
        finder = ConfirmingNodeFinder(rig.informer, None, AsyncMock())
        assert (await finder.list_or_wait(WaitKnown(300, revision, list_confirming=True))).confirming == confirming
        assert run_sync(ledger.progress_of_identity(300)).stragglers == ("n1",)
        ledger.acknowledge(Acknowledgement("n1", {row.wanted: revision}, 0, 0))
        assert run_sync(ledger.progress_of_identity(300)).complete


@pytest.mark.parametrize(
    ("field", "value"), [("node", "../head"), ("confirmed", 300), ("reason", "x" * 1001)], ids=range(3)
)
async def test_invalid_host_report_is_refused(field: str, value: object) -> None:
    async with leader() as rig:
        with pytest.raises(Refused) as refused:
            await rig.requests.report(HostReport(**{"node": "n1", "state": HostState.OPEN, field: value}))
        assert refused.value.problem.field == field


def test_agent_may_report_offer_and_hear_host_versions_only_for_its_own_node() -> None:
    publish, subscribe = of_agent(Subjects("c"), "n1")
    found = {each.removeprefix("cilia.v1.c.") for each in publish + subscribe if ".host" in each or "confirm" in each}
    assert found == {
        "request.policy.host-report.n1",
        "request.policy.host-offer.n1",
        "request.policy.host-version",
        "snapshot.hosts.n1",
        "delta.hosts.n1",
    }


async def test_thousands_of_nodes_share_one_host_version_and_are_listed_in_pages() -> None:
    async with leader() as rig:
        for first in range(0, 1500, 100):
            nodes = (Node(f"m{number}", "192.0.2.1") for number in range(first, first + 100))
            rig.etcd.apply(Txn((), [put(KEYS.node(each.name), json.encode(each)) for each in nodes]))
        row = await rig.apply(allow(22))
        first_page = await rig.requests.list_hosts(ListHosts())
        second = await rig.requests.list_hosts(ListHosts(after=first_page.next))
        assert [each.wanted for each in first_page.hosts + second.hosts] == [row.wanted] * 1501
        assert (second.next, rig.resolved()) == ("", {row.wanted})
