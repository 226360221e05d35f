"""Provides the web page with explanations of current and past verdicts, and with policy changes."""

import time
from collections.abc import Collection, Iterator
from copy import copy
from typing import Final

from msgspec.structs import replace

from cilia.client.data import dump_yaml
from cilia.client.explanations import describe_mismatch, describe_reason, describe_tier
from cilia.client.reporter import WarningCollector
from cilia.client.session import Session
from cilia.client.verdicts.frontends import NoBackend, explain_in_cluster
from cilia.contracts.explanations import Explained, ExplainFlow, MismatchKind, PeerSelector, Side
from cilia.contracts.flow_events import FlowVerdict
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.messages import Empty
from cilia.contracts.tables import POLICIES, policy_name, policy_object_key
from cilia.contracts.timeline import HUBBLE_POLICIES_AT, HUBBLE_TIMELINE, HUBBLE_VERDICT_AT, ExplainAt, ListAt
from cilia.model.policy.stored.recovery import decode_document
from cilia.runtime.errors import BadInput, Refused, Unavailable, Unknown
from services.hubble.web.messages import Change, Citation, Explanation, Question, Ruling, Timeline

MAX_DOCUMENTS: Final = 16
MAX_DOCUMENT_LENGTH: Final = 1 << 14
"""Maximum length of a policy that is shown, because converting it to YAML blocks the event loop."""
MAX_CHANGES: Final = 100


async def explain(session: Session, question: Question, time_ns: int) -> Explanation:
    """Explain a flow with the policies at ``time_ns``, or with the current policies if that is 0.

    Raises:
        BadInput, Refused, Unavailable: The flow is invalid, or the component does not respond.
    """
    names = tuple(filter(None, question.names.split(",")))
    request = HttpRequest(question.method, question.path, question.host, server_name=question.server_name)
    flow = ExplainFlow(
        PeerSelector(question.source),
        PeerSelector(question.destination),
        question.port,
        names=names,
        query=question.query,
        request=None if request == HttpRequest() else request,
    )
    if time_ns:
        explained = await session.call(HUBBLE_VERDICT_AT, ExplainAt(time_ns, flow))
    else:
        explained = await _explain_now(session, flow)
    sides = [direction_verdict(explained.egress), direction_verdict(explained.ingress)]
    cited = [*dict.fromkeys(each.policy for side in sides for each in (*side.deciding, *side.nearest))]
    documents = await _read_documents(session, cited[:MAX_DOCUMENTS], time_ns) if cited else {}
    texts = {
        key: dump_yaml(decode_document(each)) for key, each in documents.items() if len(each) <= MAX_DOCUMENT_LENGTH
    }
    return Explanation(explained.allowed, sides, texts)


async def _explain_now(shared: Session, flow: ExplainFlow) -> Explained:
    """Explain a flow as ``cilia policy explain`` does. That command's warnings become notes."""
    session, collector = copy(shared), WarningCollector()
    session.reporter = collector
    try:
        explained = await explain_in_cluster(session, flow)
    except (NoBackend, Unknown) as error:
        raise BadInput("destination", str(error)) from error
    notes = dict.fromkeys((*explained.egress.notes, *explained.choices, *collector.warnings))
    return replace(explained, egress=replace(explained.egress, notes=tuple(notes)))


def direction_verdict(side: Side) -> Ruling:
    """Return one direction's verdict, worded as in ``cilia policy explain``."""
    reason = describe_reason(side).strip(": ")
    if side.rules:
        reason = f"as a backend of {', '.join(side.services)}, by a rule of" if side.services else "by a rule of"
    return Ruling(
        direction=side.direction,
        subject=side.subject,
        verdict=FlowVerdict.AUDIT if side.audited else FlowVerdict.FORWARDED if side.allowed else FlowVerdict.DROPPED,
        reason=reason,
        deciding=[*(Citation(path.policy, path.rule) for path in side.rules), *map(Citation, side.isolated_by)],
        nearest=[
            Citation(near.policy, near.rule, (*map(describe_mismatch, near.mismatches),)) for near in side.nearest
        ],
        suggestion=side.suggestion,
        notes=(*map(describe_tier, side.tiers), *_proxy_hints(side), *side.notes),
    )


def _proxy_hints(side: Side) -> Iterator[str]:
    if side.is_proxied:
        allowed = "; ".join(each.allows for each in side.clauses)
        yield "proxied by Envoy" + (allowed and f", which allows: {allowed}")
    if any(each.kind is MismatchKind.HEADER for near in side.nearest for each in near.mismatches):
        yield "the request's headers are not known here; pass them to 'cilia policy explain --header'"


async def _read_documents(session: Session, keys: Collection[str], time_ns: int) -> dict[str, str]:
    if not time_ns:
        return {key: row.document for key, row in (await session.read(POLICIES)).items() if key in keys}
    found, after = dict[str, str](), ""
    while True:
        page = await session.call(HUBBLE_POLICIES_AT, ListAt(time_ns, after))
        for each in page.items:
            if (key := policy_object_key(each.kind, each.namespace, each.name)) in keys:
                found[key] = each.document
        if not (after := page.next):
            return found


async def read_timeline(session: Session) -> Timeline | None:
    """Return the history's time range and latest policy changes, or None if there is no history."""
    try:
        kept = await session.call(HUBBLE_TIMELINE, Empty())
    except (Refused, Unavailable):
        return None
    moments = kept.moments[-MAX_CHANGES:]
    changes = [Change(each.time_ns // 10**6, f"{policy_name(each.key)} {each.change}") for each in moments]
    return Timeline(kept.spans[0].since_ns // 10**6 + 1, time.time_ns() // 10**6, changes) if kept.spans else None
