"""Selection of flows by filters, and of labels by selectors."""

import pytest

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import (
    FlowFilter,
    FlowKind,
    FlowVerdict,
    ObserveFlows,
    PeerFilter,
    labels_in_flows,
)
from cilia.contracts.label_selectors import LabelSelector
from cilia.flows.selection import Selection
from tests.unit.agent.core.flows.test_naming import event, named

DROP = named(event(2, direction=1))
"""TCP of default/pod7 (10.1.0.5:40000, 300) to default/remote (10.2.0.5:80, 301)."""


@pytest.mark.parametrize(
    ("wanted", "matches"),
    [
        (FlowFilter(), True),
        (FlowFilter(verdicts=(FlowVerdict.AUDIT, FlowVerdict.DROPPED)), True),
        (FlowFilter(verdicts=(FlowVerdict.FORWARDED,)), False),
        (FlowFilter(kinds=(FlowKind.DROP,)), True),
        (FlowFilter(kinds=(FlowKind.TRACE,)), False),
        (FlowFilter(protocols=(17, 6)), True),
        (FlowFilter(protocols=(17,)), False),
        (FlowFilter(direction=Direction.EGRESS), True),
        (FlowFilter(direction=Direction.INGRESS), False),
        (FlowFilter(is_reply=False), True),
        (FlowFilter(is_reply=True), False),
        (FlowFilter(source=PeerFilter(pods=("default/pod7",))), True),
        (FlowFilter(source=PeerFilter(pods=("default/pod",))), False),
        (FlowFilter(source=PeerFilter(pods=("default/*",))), True),
        (FlowFilter(destination=PeerFilter(pods=("default/pod7",))), False),
        (FlowFilter(destination=PeerFilter(ports=(80,))), True),
        (FlowFilter(source=PeerFilter(ports=(80,))), False),
        (FlowFilter(destination=PeerFilter(prefixes=("10.2.0.0/16",))), True),
        (FlowFilter(destination=PeerFilter(prefixes=("10.1.0.0/16", "fd00::/8"))), False),
        (FlowFilter(either=PeerFilter(identities=(301,))), True),
        (FlowFilter(either=PeerFilter(identities=(302,))), False),
        (FlowFilter(either=PeerFilter(pods=("default/remote",), ports=(80,))), True),
        (FlowFilter(either=PeerFilter(pods=("default/pod7",), ports=(80,))), False),
    ],
)
def test_flow_filter_requires_every_field_to_match_one_of_its_values(wanted: FlowFilter, matches: bool) -> None:
    assert Selection(ObserveFlows((wanted,))).matches(DROP) is matches
    assert Selection(ObserveFlows(required=((wanted,),))).matches(DROP) is matches
    assert Selection(ObserveFlows(excluded=(wanted,))).matches(DROP) is not matches


def test_label_selectors_match_kubectl_semantics() -> None:
    labels = ("k8s:app=web", "k8s:example.com/canary")
    for text in ("app=web", "k8s:app==web", "app in (a, web),!old", "tier!=db", "example.com/canary", "x notin (y)"):
        assert LabelSelector.parse(text).selects(labels), text
    for text in ("app=we", "reserved:app", "app=web,tier", "!app", "app notin (web)", "app!=web", "app="):
        assert not LabelSelector.parse(text).selects(labels), text


@pytest.mark.parametrize("text", ["", "=web", "a=b=c", "a in b", "a in (b", "a b", ","])
def test_invalid_label_selector_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is not a valid selector"):
        LabelSelector.parse(text)


def test_pod_labels_in_flows_are_truncated() -> None:
    place = "k8s:io.kubernetes.pod.namespace=shop"
    kept = labels_in_flows([place, *(f"k8s:a{number}=bbbbbbbb" for number in range(255))])
    assert place in kept
    assert len(kept) < 100


def test_invalid_cidr_filter_is_rejected() -> None:
    with pytest.raises(ValueError, match="has host bits set"):
        Selection(ObserveFlows((FlowFilter(source=PeerFilter(prefixes=("10.0.0.1/8",))),)))
