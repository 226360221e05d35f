"""Detects when a recorded flow has too little detail to predict its verdict under HTTP or TLS
rules.
"""

from typing import Final

from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.layer7 import Layer7Rule
from cilia.model.http.path_patterns import ANY_QUERY
from cilia.model.policy.explain.clauses import Clause, clauses_of
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.side_verdict import Evaluation, SideVerdict
from cilia.model.policy.explain.summaries import matches

NOT_RECORDED: Final = "HTTP or TLS rules apply, but its requests are not recorded"
TOO_MANY_NAMES: Final = "the flow had too many TLS server names to record them all"


def find_uncertainty(before: Evaluation | None, after: Evaluation, packet: Packet) -> str:
    """Return why the verdict ``after`` may be wrong for a flow, or the empty string.

    A side that keeps all the clauses that could have allowed the flow denies nothing new.
    """
    if not after.allowed:
        has_many_names = packet.request and "*" in packet.request.server_name
        is_by_name = any(rule.server_names for side in after if not side.allowed for _, rule in side.proxied)
        return TOO_MANY_NAMES if has_many_names and is_by_name and before != after else ""
    old_sides = before if before is not None and before.allowed else (None, None)
    for old, new in zip(old_sides, after, strict=True):
        if not new.proxied or (old is not None and _keeps_clauses(old, new)):
            continue
        if not isinstance(packet.request, RequestSummary):
            return NOT_RECORDED
        if new.assumption:
            return f"allowed only if {new.assumption}"
    return ""


def may_allow_more(before: Evaluation, after: Evaluation) -> bool:
    """Return True if a request that failed an unrecorded condition has other conditions now."""
    return any(old.assumption and not _keeps_clauses(new, old) for old, new in zip(before, after, strict=True))


def may_hide_use(request: RequestSummary, clause: Clause) -> bool:
    """Return True if requests over the quota may use a clause that their example does not use."""
    if "*" in request.server_name and clause.rule.server_names:
        return True
    path = clause.http.path.removesuffix(ANY_QUERY).replace("\\", "")
    return (
        bool(request.path_pattern)
        and matches(clause.http.method, request.method)
        and matches(request.path_pattern, path)
    )


def _keeps_clauses(old: SideVerdict, new: SideVerdict) -> bool:
    if not old.proxied or (new.denies_unmatched and not old.denies_unmatched):
        return False
    return bool(new.lifted_by) or _clauses(old) <= _clauses(new)


def _clauses(side: SideVerdict) -> set[Layer7Rule]:
    return {each.rule for each in (side.request.clauses if side.request else clauses_of(side.proxied))}
