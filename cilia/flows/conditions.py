"""Filters on a flow's policies and on a DNS answer's response code. No I/O.

Like :mod:`cilia.model.http.flow_conditions`, they are sent as values of ``FlowFilter.headers``.
"""

import re
from collections.abc import Callable
from typing import Final

from cilia.contracts.flow_events import EgressVerdict, Flow
from cilia.contracts.tables import policy_name
from cilia.model.dns.message import Rcode

PREFIXES: Final = ("policy=", "dns-rcode=")
_RCODES: Final = {each.name: range(each, each + 1) for each in Rcode} | {"ERROR": range(1, 1 << 12)}
_POLICY_RE: Final = re.compile(r"([\w.:-]+/([\w.:-]*/)?)?[\w.:-]+", re.ASCII)


def policies_of(flow: Flow) -> tuple[str, ...]:
    """Return the keys of the policies that decided a flow, by a rule or by their default deny."""
    sides: tuple[EgressVerdict | Flow, ...] = (flow.egress, flow) if flow.egress else (flow,)
    return tuple(key for side in sides for key in (side.policy, *side.isolated_by) if key)


def compile_flow_condition(text: str) -> Callable[[Flow], bool]:
    """Return the test for a value that starts with one of :data:`PREFIXES`.

    Raises:
        ValueError: The policy's name or the response code is invalid.
    """
    subject, _, value = text.partition("=")
    if subject == "policy":
        if not _POLICY_RE.fullmatch(value):
            raise ValueError(f"{value!r} is not a policy's name, such as web, shop/web or NetworkPolicy/shop/web")
        return lambda flow: any(value in _spellings(key) for key in policies_of(flow))
    if (codes := _RCODES.get(value.upper())) is None:
        raise ValueError(f"{value!r} is not one of {', '.join(_RCODES)}")
    return lambda flow: flow.dns is not None and flow.dns.rcode in codes and (flow.is_reply or flow.dns.latency_us > 0)


def _spellings(key: str) -> tuple[str, ...]:
    return key, key.replace("//", "/"), policy_name(key), key.rpartition("/")[2]
