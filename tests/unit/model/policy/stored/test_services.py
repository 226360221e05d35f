"""Tests that explanations of past state, which has no Service data, give only verdicts that do not
need it.
"""

import pytest

from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.model.policy.engine.options import Options
from cilia.model.policy.stored.state import ServicesUnknown, StoredState
from tests.unit.model.policy.services import (
    ANYBODY,
    KEY,
    Json,
    by_name,
    row_of,
)

AT_80 = by_name(toPorts=[{"ports": [{"port": "80"}]}])


def passes(allowed: list[Json], denied: list[Json], port: str) -> bool:
    flow = ExplainFlow(PeerSelector(labels=("app=client",), namespace="x"), PeerSelector("192.0.2.1"), port)
    return StoredState({KEY: row_of(allowed, denied)}, {}, {}, {}).explain(flow, Options()).allowed


@pytest.mark.parametrize(("allowed", "denied", "rule"), [(AT_80, [], "egress"), (ANYBODY, AT_80, "egressDeny")])
def test_historical_policy_explain_is_rejected_if_verdict_depends_on_service(
    allowed: list[Json], denied: list[Json], rule: str
) -> None:
    with pytest.raises(ServicesUnknown, match=rf"{KEY} spec.{rule}\[0\]"):
        passes(allowed, denied, "80")
    assert passes(allowed, denied, "81") is bool(denied)


def test_historical_policy_explain_succeeds_if_verdict_depends_on_no_service() -> None:
    assert passes([*AT_80, *ANYBODY], [], "80")
    assert not passes(AT_80, ANYBODY, "80")
