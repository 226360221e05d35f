"""Status checks of the control plane: etcd, the components and policy enforcement. No I/O."""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from cilia.client.formatting import count, format_bytes
from cilia.client.status.report import Check, Level
from cilia.client.status.responses import StatusResponses
from cilia.contracts.inspection import Condition, PolicySummary
from cilia.contracts.replicas import KvstoreMember, ReplicaStatus
from cilia.runtime.text.lists import join_few

NEARLY_FULL: Final = 0.8
OUTAGE_EFFECTS: Final = {
    "ipam": "nodes cannot join or get more addresses",
    "identity": "new pods cannot be connected",
    "policy": "policies cannot be changed",
    "recorder": "flows are not recorded",
    "loadbalancer": "Services and backends are not updated",
    "operator": "address pools and certificates are not monitored",
}
"""Component -> the effect of its outage."""


def check_control_plane(survey: StatusResponses) -> Iterator[Check]:
    """Yield the checks of the control plane, with dependencies such as etcd first."""
    yield check_kvstore(member for some in survey.replicas.values() for each in some for member in each.kvstore)
    yield from (
        check_service(service, replicas) for service, replicas in survey.replicas.items() if service in OUTAGE_EFFECTS
    )
    if watchers := survey.replicas.get("kubernetes"):  # optional; agents report it if they miss it
        yield check_service("kubernetes", watchers)
    for service, replicas in survey.replicas.items():
        for text in sorted({text for each in replicas for text in each.warnings}):
            yield Check(service, Level.WARNING, text)
    if relays := survey.replicas.get("hubble"):  # the component is optional
        problems = sorted(f"{each.replica}: {each.ailment}" for each in relays if each.ailment)
        yield Check(
            "hubble", Level.WARNING if problems else Level.OK, "; ".join((*problems, count(len(relays), "replica")))
        )
    elif any(each.expects_hubble for each in survey.replicas.get("operator", ())):
        yield Check("hubble", Level.WARNING, "no replica responds; its API, the web page and the history are down")
    yield from check_recovery([each for some in survey.replicas.values() for each in some])
    yield from check_stored_values(each for some in survey.replicas.values() for each in some)
    yield from check_policies(survey.policies)
    if survey.findings is None and survey.replicas.get("operator", ()):
        yield Check("operator", Level.WARNING, "failed to read the operator's warnings about the cluster")
    for key, finding in sorted((survey.findings or {}).items()):
        kind, _, subject = key.partition("/")
        yield Check(kind, Level.WARNING, f"{subject}: {finding.text}")


def check_kvstore(seen: Iterable[KvstoreMember]) -> Check:
    """Check etcd from the replicas' reports. A member is up if any replica can reach it."""
    members = {each.endpoint: each for each in sorted(seen, key=lambda each: (not each.problem, each.has_leader))}
    answering = [each for each in members.values() if not each.problem]
    if not members:
        return Check("etcd", Level.WARNING, "state unknown: no component responds, so none can report etcd's health")
    if not answering:
        return Check("etcd", Level.ERROR, f"no member responds; tried {_describe_members(members.values())}")
    fullest = max(answering, key=lambda each: each.size_bytes / max(each.quota_bytes, 1))
    quorum = f"{len(answering)} of {count(len(members), 'member')}"
    space = f"{format_bytes(fullest.size_bytes)} of {format_bytes(fullest.quota_bytes)}"
    if not fullest.quota_bytes:
        space = "size unknown: this etcd reports it only in its metrics, which cannot be read"
    if not any(each.has_leader for each in answering):
        return Check("etcd", Level.ERROR, f"no quorum; {quorum}: {_describe_members(members.values())}")
    alarms = sorted({alarm for each in answering for alarm in each.alarms})
    faults = [f"alarm {join_few(alarms)}: etcd rejects writes; see docs/operations/running.md"] if alarms else []
    if apart := [each for each in members.values() if not each.has_leader]:
        faults.append(f"members outside the quorum: {_describe_members(apart)}")
    if faults:
        return Check("etcd", Level.ERROR, f"{'; '.join(faults)}; {quorum}, {space}")
    if fullest.size_bytes > NEARLY_FULL * fullest.quota_bytes:
        return Check("etcd", Level.WARNING, f"nearly full, {space}; compact and defragment it")
    return Check("etcd", Level.OK, f"{quorum}, quorum, {space}")


def _describe_members(members: Iterable[KvstoreMember]) -> str:
    return join_few([f"{each.endpoint} ({each.problem})" if each.problem else each.endpoint for each in members])


def _describe_problem(replica: ReplicaStatus) -> str:
    is_cut_off = replica.kvstore and all(each.problem for each in replica.kvstore)
    cause = f", failed to reach {_describe_members(replica.kvstore)}" if is_cut_off else ""
    return f"{replica.replica}: {replica.ailment}{cause}"


def check_service(service: str, replicas: Sequence[ReplicaStatus]) -> Check:
    """Check a component from the status of the replicas that responded."""
    if not replicas:
        return Check(service, Level.ERROR, f"no replica responds; {OUTAGE_EFFECTS[service]}")
    expected = max(len(replicas), *(each.expected_replicas for each in replicas))
    leaders = [each.replica for each in replicas if each.leading]
    problems = sorted(_describe_problem(each) for each in replicas if each.ailment)
    state = f"{len(replicas)} of {count(expected, 'replica')}, {join_few(leaders) or 'none'} is leading"
    is_healthy = leaders and not problems and len(replicas) == expected
    return Check(service, Level.OK if is_healthy else Level.ERROR, "; ".join((*problems, state)))


def check_recovery(replicas: Sequence[ReplicaStatus]) -> Iterator[Check]:
    """Yield errors while nodes get no updates because etcd has lost data."""
    if not any(each.is_recovering for each in replicas):
        return
    effect = "etcd has lost data; nodes keep their policies and Services, and changes and new pods wait"
    awaited = {source: reason for each in replicas for source, reason in each.awaited.items()}
    yield Check("recovery", Level.ERROR, effect if awaited else f"{effect} for the leaders of ipam and identity")
    for source, reason in awaited.items():
        advice = f"if it is gone for good, run: cilia recovery skip {shlex.quote(source)}"
        yield Check("recovery", Level.ERROR, f"waiting for {source}: {reason}; {advice}")


def check_stored_values(replicas: Iterable[ReplicaStatus]) -> Iterator[Check]:
    """Yield an error if a replica has found values in etcd that it cannot read."""
    if keys := sorted({key for each in replicas for key in each.unreadable}):
        yield Check(
            "stored values", Level.ERROR, f"cannot read {join_few(keys)} in etcd; see docs/operations/running.md"
        )


def check_policies(summary: PolicySummary | None) -> Iterator[Check]:
    """Yield the checks of the enforcement mode, and of the policies' rollout to the nodes."""
    if summary is None:
        yield Check("policies", Level.ERROR, "state unknown: the policy component does not respond")
        return
    if summary.mode == "never":
        yield Check("enforcement", Level.WARNING, "mode never: no policy has any effect")
    elif summary.audit:
        yield Check("enforcement", Level.WARNING, f"audit on: nothing is denied; enforcement mode {summary.mode}")
    else:
        yield Check("enforcement", Level.OK, f"mode {summary.mode}, audit off")
    for files in summary.broken_files:
        yield Check("policy files", Level.WARNING, f"{files}: not enforced as written; 'cilia policy watch' prints why")
    counts = {each: summary.conditions[each] for each in Condition if each in summary.conditions}
    stored = ", ".join((f"{summary.policies} stored", *(f"{number} {each}" for each, number in counts.items())))
    if summary.stragglers:
        late = f"revision {summary.revision} is not enforced on {join_few(summary.stragglers)}"
        yield Check("policies", Level.ERROR, f"{late}; {stored}")
    elif Condition.UNREADABLE in counts:
        yield Check("policies", Level.ERROR, stored)
    else:
        is_weaker = Condition.PARTIAL in counts or (Condition.AUDITED in counts and not summary.audit)
        yield Check("policies", Level.WARNING if is_weaker else Level.OK, stored)
