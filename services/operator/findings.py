"""Computes the operator's warnings (*findings*) from the state of several components. No I/O.

A warning's text contains no values that change over time, such as the time left. A lasting warning
is therefore written to etcd only once.
"""

from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from enum import StrEnum

from cilia.contracts.ipam import PoolUsage
from cilia.contracts.tables import Finding, Node, PolicyObject, Pool
from cilia.model.consistency import check_blocks
from cilia.model.policy.language.left_out import LEFT_OUT, ORIGINAL_NAME, read_annotation
from cilia.model.policy.stored.recovery import load_policy

DAY_SECONDS = 86_400
REDUNDANT_MEMBERS = 3


class Kind(StrEnum):
    """Kinds of findings; the first token of their keys."""

    POOL = "pool"
    BLOCK = "block"
    POLICY = "policy"
    CERTIFICATE = "certificate"
    COMPACTION = "compaction"
    REDUNDANCY = "redundancy"


Found = Mapping[str, str]
"""The text of each warning, by the name of the affected object."""


def pool_warnings(usages: Iterable[PoolUsage], share: float) -> Found:
    """Return warnings for pools that are over ``share`` allocated, or will be full within a day."""
    found = {}
    for usage in usages:
        if usage.pool.binding and usage.pool.binding.is_retired:
            continue  # no node needs another block of it
        if usage.granted >= usage.blocks:
            outlook = "the pool is full; add a network to it (the setting 'pools' of ipam)"
        elif usage.granted > share * usage.blocks:
            outlook = "add a network to the pool before it is full (the setting 'pools' of ipam)"
        elif 0 < usage.full_in_seconds < DAY_SECONDS:
            outlook = (
                "at the current rate the pool fills within a day; add a network to it (the setting 'pools' of ipam)"
            )
        else:
            continue
        found[usage.name] = (
            f"{usage.granted} of the {usage.blocks} blocks in {', '.join(usage.pool.cidrs)} are allocated: {outlook}"
        )
    return found


def block_warnings(pools: Mapping[str, Pool], nodes: Iterable[Node]) -> Found:
    """Return warnings for blocks on which the nodes and pools tables are inconsistent."""
    return {each.subject.replace("/", "-"): f"{each.subject}: {each.text}" for each in check_blocks(pools, nodes)}


def policy_warnings(policies: Mapping[str, PolicyObject]) -> Found:
    """Return the stored policies that are unreadable or replace a refused one, with the cause."""
    problems = {key: load_policy(row).problem for key, row in policies.items()}
    advice = "apply a corrected version or delete it"
    marks = {key: read_annotation(row.document, LEFT_OUT) for key, row in policies.items()}
    reduced = {key: f"is partly enforced: {text}" for key, text in marks.items() if text}
    for key, row in policies.items():
        if name := read_annotation(row.document, ORIGINAL_NAME):
            conflict = f"has this name because another source or file also defines {name}; rename or delete one of them"
            reduced[key] = f"{conflict}; it {reduced[key]}" if key in reduced else conflict
    return reduced | {
        key: f"is unreadable and fails closed: {problem}; {advice}" for key, problem in problems.items() if problem
    }


def certificate_warnings(ends: Mapping[str, datetime], now: datetime, days: float, overdue: Container[str]) -> Found:
    """Return warnings for certificates that are ``overdue``, or expire within ``days``."""
    soon = {name: end for name, end in ends.items() if name in overdue or end - now < timedelta(days=days)}
    return {
        name: f"its certificate {'expired' if end < now else 'expires'} on {end:%Y-%m-%d %H:%M} UTC, and was not "
        "renewed; check the issuer and, under systemd, cilia-renew.timer (docs/operations/security.md#renewal)"
        for name, end in soon.items()
    }


def compaction_warnings(hours: float) -> Found:
    """Return the finding about an etcd that has not compacted its history for ``hours``."""
    advice = "start it with --auto-compaction-mode=periodic --auto-compaction-retention=10m"
    return {"etcd": f"has not compacted its history for over {hours:g} h and will fill up; {advice}"}


def redundancy_warnings(members: int, nodes: int) -> Found:
    """Return the finding about Cilia's own etcd, if it has fewer members than the nodes allow."""
    if not members < REDUNDANT_MEMBERS <= nodes:
        return {}
    advice = "check that three nodes are up, and that the chart's nodeSelector, affinity and tolerations allow them"
    return {"etcd": f"has fewer than three members, so it does not survive the loss of its node; {advice}"}


def changes(
    found: Mapping[Kind, Found], known: Mapping[str, Finding], now_ns: int
) -> Iterator[tuple[str, Finding | None]]:
    """Yield the findings to write, and those to delete (None).

    Args:
        found: The results of the checks that ran. Findings of other checks stay unchanged.
        known: The stored findings.
    """
    wanted = {f"{kind}/{subject}": text for kind, texts in found.items() for subject, text in texts.items()}
    for key, text in wanted.items():
        previous = known.get(key)
        if previous is None or previous.text != text:
            yield key, Finding(text, previous.since_ns if previous else now_ns)
    for key in known:
        if key not in wanted and _was_checked(key, found):
            yield key, None


def _was_checked(key: str, kinds: Collection[Kind]) -> bool:
    """Return True if a finding's kind was checked, or is unknown to this version."""
    kind = key.partition("/")[0]
    return kind in kinds or kind not in list(Kind)
