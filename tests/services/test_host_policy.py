"""Tests the host firewall's control plane over NATS and etcd. The tests stand in for the agents."""

import asyncio

import msgspec
import pytest

from cilia.contracts import host_policy as api
from cilia.contracts.host_policy import HostAssignment, HostReport, HostState
from cilia.contracts.inspection import POLICY_STATES, Condition, InspectPolicies
from cilia.contracts.keys import Keys
from cilia.contracts.policies import POLICY_APPLY, POLICY_DELETE, ApplyPolicies, DeletePolicies
from cilia.contracts.realisation import POLICY_WAIT, Realised, WaitRealised
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.stored.host_versions import read_version
from cilia.runtime.errors import Refused
from cilia.table.subscriber import TableSubscriber
from laboratory.programs.services import Harness
from laboratory.requests import ask, register
from tests.services.test_policy_prefixes import prefixes_of, tell_room

KEY = "CiliumClusterwideNetworkPolicy//ssh"
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: ssh}
spec: {nodeSelector: {matchLabels: {kubernetes.io/hostname: n1}}, ingress: [{fromCIDR: [%s]}]}
"""


async def call(stage: Harness, declared, request):
    return await ask(stage.bus, declared.component, declared.name, request, declared.reply)


async def assignment(stage: Harness, holds) -> HostAssignment:
    """Wait until n1 has a row for which a condition holds."""
    table = TableSubscriber(stage.bus, api.HOST_ASSIGNMENTS, shards=("n1",))
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        running = group.create_task(table.run())
        while not ((row := table.rows("n1").get("n1")) and holds(row)):  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        running.cancel()
    return row


async def report(stage: Harness, row: HostAssignment, state: HostState, confirmed: int, reason: str = "") -> None:
    sent = HostReport("n1", state, confirmed, row.wanted, row.attempt, reason)
    await call(stage, api.POLICY_HOST_REPORT, sent)
    await assignment(stage, lambda row: row.reported == sent.checksum)


async def wait(stage: Harness, seconds: float = 30) -> Realised:
    return await call(stage, POLICY_WAIT, WaitRealised(0, seconds, (KEY,)))


async def state_of(stage: Harness):
    found = await call(stage, POLICY_STATES, InspectPolicies((KEY,), counts_nodes=True))
    return found.states[KEY], found.spreads[KEY]


async def test_confirmed_host_version_survives_a_rollback_and_a_change_of_leader(stage: Harness) -> None:
    (old,) = parse_policies(POLICY % "198.51.100.0/24")  # as stored by a release that listed no prefixes
    stored = msgspec.json.encode(PolicyObject(old.kind, "", old.name, old.document))
    await stage.kvstore.put(Keys(stage.cluster).policy(KEY), stored)
    async with stage.inside("ipam"), stage.inside("identity", gc_seconds="0.1"):
        async with stage.inside("policy", host_firewall="true"):
            await register(stage.bus, "n1", has_host_firewall=True)
            await register(stage.bus, "n2", "192.0.2.2")
            first = await assignment(stage, lambda row: row.wanted)
            assert "has not reported" in (await wait(stage, 0.01)).reasons[0]
            await report(stage, first, HostState.CONFIRMED, first.wanted)
            done = await wait(stage)
            assert (done.complete, [each.node for each in done.nodes]) == (True, ["n1"])
            await tell_room(stage, 50)
            with pytest.raises(Refused, match=r"the host firewall needs \d+ policy map entries; n1 would need"):
                await call(
                    stage,
                    POLICY_APPLY,
                    ApplyPolicies(POLICY % ",".join(f"10.0.{n}.0/24" for n in range(60)), dry_run=True),
                )
            await call(stage, POLICY_APPLY, ApplyPolicies(POLICY % "203.0.113.0/24", needs_confirmation=True))
            second = await assignment(stage, lambda row: row.wanted != first.wanted)
            await report(stage, second, HostState.PROBATION, first.wanted)
            assert "cilia policy confirm" in (await wait(stage)).reasons[0]
        async with stage.inside("policy", "b", host_firewall="true"):
            await report(stage, second, HostState.ROLLED_BACK, first.wanted, "not confirmed")
            assert (await wait(stage)).reasons == ("n1: host policy RolledBack: not confirmed",)
            state, spread = await state_of(stage)
            assert (state.conditions, state.selects, spread.host_state) == ((Condition.PENDING,), 1, "RolledBack")
            content = await call(stage, api.POLICY_HOST_VERSION, api.GetHostVersion(first.wanted))
            assert read_version(content.parts)[0].specs[0].rules == old.policy.host_specs[0].rules
            await asyncio.sleep(0.6)  # rounds of garbage collection
            assert len(await prefixes_of(stage)) == 2
            assert (await call(stage, api.POLICY_CONFIRM, api.ConfirmHosts())).retried == ("n1",)
            assert (await call(stage, api.POLICY_CONFIRM, api.ConfirmHosts())).confirmed == ("n1",)
            assert (await assignment(stage, lambda row: row.author_confirmed)).attempt > second.attempt
            await call(stage, POLICY_DELETE, DeletePolicies((KEY,)))
            last = await assignment(stage, lambda row: not row.wanted)
            assert (await wait(stage, 0.01)).stragglers == ("n1",)
            await report(stage, last, HostState.OPEN, 0)
            assert (await wait(stage)).complete
            async with asyncio.timeout(30):
                while await prefixes_of(stage):  # noqa: ASYNC110 - rounds of garbage collection
                    await asyncio.sleep(0.1)


async def test_host_policy_is_reported_as_not_enforced_while_the_firewall_is_off(stage: Harness) -> None:
    async with stage.inside("ipam"), stage.inside("identity"), stage.inside("policy"):
        await register(stage.bus, "n1")
        with pytest.raises(
            Refused, match=r"invalid: .*spec.nodeSelector: not enforced yet.*--allow-unenforced stores it"
        ):
            await call(stage, POLICY_APPLY, ApplyPolicies(POLICY % "0.0.0.0/0"))
        assert await stage.kvstore.get(Keys(stage.cluster).policy(KEY)) is None
        changed = await call(stage, POLICY_APPLY, ApplyPolicies(POLICY % "0.0.0.0/0", allow_unenforced=True))
        assert changed.changes[0].unenforced == ("spec.nodeSelector",)
        assert "the host firewall is off" in changed.changes[0].warnings[0]
        listed = await call(stage, api.POLICY_HOSTS, api.ListHosts(at_least=changed.revision))
        assert (listed.is_enabled, [each.state for each in listed.hosts]) == (False, [HostState.OPEN])
        state, spread = await state_of(stage)
        assert (state.unenforced, spread.host_state) == (("spec.nodeSelector",), "HostFirewallOff")
        assert not (await stage.kvstore.range(Keys(stage.cluster).hosts.root))[0]


async def test_host_policy_is_not_in_force_while_a_node_that_it_no_longer_selects_keeps_it(stage: Harness) -> None:
    async with stage.inside("ipam"), stage.inside("identity"), stage.inside("policy", host_firewall="true"):
        await register(stage.bus, "n1", has_host_firewall=True)
        text = POLICY % "0.0.0.0/0"
        await call(stage, POLICY_APPLY, ApplyPolicies(f"{text}---{text.replace('ssh', 'base')}"))
        both = await assignment(stage, lambda row: row.wanted)
        await report(stage, both, HostState.CONFIRMED, both.wanted)
        for narrowed in (text.replace("n1", "n2"), text.replace("nodeSelector", "endpointSelector")):
            await call(stage, POLICY_APPLY, ApplyPolicies(narrowed))
            row = await assignment(stage, lambda row: row.wanted != both.wanted)
            await report(stage, row, HostState.ROLLED_BACK, both.wanted, "SSH")
            assert (await wait(stage)).reasons == ("n1: host policy RolledBack: SSH",)
            state, spread = await state_of(stage)
            assert (state.stragglers, spread.host_state) == (("n1",), "RolledBack")
        await report(stage, row, HostState.CONFIRMED, row.wanted)
        assert ((await wait(stage)).complete, (await state_of(stage))[1].host_state) == (True, "")
