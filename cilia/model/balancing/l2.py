"""Parses CiliumL2AnnouncementPolicy."""

import re
import warnings
from typing import Final

from cilia.contracts.announcement_objects import L2PolicySpec
from cilia.contracts.announcements import L2_CLASS, L2Rule, ServiceChoice
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import BOOLEAN, TEXT, closed_spec, items
from cilia.model.balancing.fields import limit, read_selector_text, read_spec
from cilia.model.policy.language.schemas.selectors import SELECTOR

MAX_PATTERNS: Final = 32
"""Maximum number of interface patterns in an L2 announcement policy."""
MAX_PATTERN_LENGTH: Final = 128
"""Maximum number of characters in an interface pattern."""
MAX_REPEATS: Final = 6
"""Maximum number of repetition operators, and of groups, in an interface pattern. Python's regex
engine backtracks, so a more complex pattern could be slow.
"""


def read_l2_policy(body: Mapping, name: str, _namespace: str) -> L2PolicySpec:
    """Read a CiliumL2AnnouncementPolicy."""
    spec = read_spec(body, "serviceSelector", "nodeSelector", "interfaces", "loadBalancerIPs", "externalIPs")
    limit(spec, "interfaces", MAX_PATTERNS)
    services = ServiceChoice(
        L2_CLASS,
        spec.read("serviceSelector", read_selector_text, ""),
        balancer_ips=spec.read("loadBalancerIPs", Field.boolean, False),
        external_ips=spec.read("externalIPs", Field.boolean, False),
    )
    rule = L2Rule(name, services, spec.each("interfaces", _read_pattern))
    return L2PolicySpec(name=name, node_selector=spec.read("nodeSelector", read_selector_text, ""), rule=rule)


def _read_pattern(at: Field) -> str:
    text = at.text()
    if len(text) > MAX_PATTERN_LENGTH:
        at.refuse(f"has more than {MAX_PATTERN_LENGTH} characters")
    if re.search(r"\)[*+{]", text) or max(len(re.findall(r"(?<!\()[*+?{]", text)), text.count("(")) > MAX_REPEATS:
        at.refuse(
            f"is too complex: it must not repeat a group, or have more than {MAX_REPEATS} repetitions or groups; "
            "split it into several patterns"
        )
    try:
        with warnings.catch_warnings(action="error"):  # such as for [[:digit:]]
            re.compile(text)
    except (re.error, OverflowError, Warning) as error:
        at.refuse(f"is not a supported regular expression: {error}")
    return text


_SCHEMA: Final = closed_spec(
    serviceSelector=SELECTOR,
    nodeSelector=SELECTOR,
    interfaces=items(TEXT),
    loadBalancerIPs=BOOLEAN,
    externalIPs=BOOLEAN,
)
FORMAT: Final = Format(read_l2_policy, _SCHEMA)
