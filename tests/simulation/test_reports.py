"""Faults that users of comparable systems reported, tried on our control plane."""

import pytest

from laboratory.simulation.world.history import parse
from laboratory.simulation.world.simulation import simulate

REPORTS = {
    "leaders that were paused past their lease write nothing when they go on (kubernetes/kubernetes#23731)": """
        0 pod node1 w1 a
        3 freeze leader:operator
        3 freeze leader:ipam
        4 pod node1 w2 a
        4 pod node1 w3 a
        4 pod node1 w4 a
        4 pod node1 w5 a
        4 pod node1 w6 a
        4 remove node2
        20 thaw operator-1
        20 thaw operator-2
        20 thaw ipam-1
        20 thaw ipam-2
        25 within 20
    """,
    "a store that was emptied has everything that lives again, without a restart (cilium/cilium#42596)": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        2 apply p1 a<b
        5 empty
        15 pod node3 w3 c
        16 apply p1 a<c
        17 steady
        18 within 30
    """,
}


@pytest.mark.parametrize("report", REPORTS)
def test_control_plane_invariants_hold_in_faults_reported_against_other_cnis(report: str) -> None:
    outcome = simulate(1, parse(REPORTS[report]))
    assert not outcome.failure, "\n".join((outcome.failure, *outcome.trace.lines))


def test_node_pod_cidrs_stay_unique_despite_ipam_crashes_and_slow_etcd() -> None:
    """See cilium/cilium#21482, #17870 and #17277: each write is looked at."""
    lines = ["0 disk 0.05"]
    for number in range(50):
        replica = f"ipam-{number % 2 + 1}"
        lines += [f"{number * 0.8:.1f} kill {replica}", f"{number * 0.8 + 0.3:.1f} start {replica}"]
    lines += [f"{number * 2 + 0.5} remove node{number}" for number in range(1, 21)]  # it joins anew at once
    outcome = simulate(1, parse("\n".join(lines)), pool="default=10.0.0.0/24+10.0.9.0/24/28", nodes=20)
    assert not outcome.failure, "\n".join((outcome.failure, *outcome.trace.lines))
