"""Programs, explanations and map states agree on random policies with authentication."""

from collections import Counter
from contextlib import closing
from random import Random

import pytest

from cilia.abi.enums import DropReason, Hook
from cilia.contracts.identities import is_any_pod
from cilia.model.policy.simulate.cluster import build_cluster
from laboratory.datapath.rig import LINK_PROGRAMS, node
from tests.bpf.agreement.campaign import Comparison
from tests.bpf.agreement.draw import STRANGER, draw
from tests.bpf.agreement.kernel import PODS, SIZES, TunnelKernel


class TunnelComparison(Comparison):
    def can_send(self, source, destination):
        """Leave out the unpublished pod, and packets that would arrive through the tunnel."""
        if source.is_local:
            return destination.address != STRANGER
        return destination.is_local and not is_any_pod(source.end.peer.identity)


def draw_with_modes(pick):
    description = draw(pick)
    for spec in (each["spec"] for each in description.policies if each["kind"].startswith("Cilium")):
        for rule in (*spec.get("ingress", ()), *spec.get("egress", ())):
            (mode,) = pick.choices(("required", "disabled", "test-always-fail"), (5, 4, 1))
            rule["authentication"] = {"mode": mode}
    return description


@pytest.mark.timeout(300)
def test_policy_explanations_match_datapath_under_strict_encryption():
    pick, outcomes = Random(7), Counter()
    with (
        node(pods=PODS, max_entries=SIZES, variables={"is_strict": 1}, programs=LINK_PROGRAMS) as here,
        closing(TunnelKernel.over(here)) as kernel,
    ):
        for number in range(60):
            world = build_cluster(draw_with_modes(pick))
            kernel.realise(world)
            trial = TunnelComparison(kernel, world, f"cluster {number}")
            outcomes.update(trial.compare_one(pick) for _ in range(80))
        assert all(here.counted(DropReason.AUTH_REQUIRED, hook) for hook in (Hook.FROM_POD, Hook.TO_POD))
    assert outcomes["forwarded by a policy across clusters"]
    assert outcomes["audited by a policy"]
