from random import Random

import pytest

from cilia.model.policy.simulate.cluster import build_cluster
from tests.bpf.agreement.campaign import Comparison, laboratory
from tests.bpf.agreement.draw import draw
from tests.bpf.agreement.mixtures import run_mixtures
from tests.property.tier_model import add_tiers


@pytest.mark.timeout(300)
def test_explanations_and_diffs_match_datapath_for_mixtures_with_tiers():
    assert set(run_mixtures((*range(5), 7, 42, 69), encrypts=False, has_tiers=True)) >= {
        "query dropped",
        "dropped, with a name",
        "forwarded, with a name",
        "forwarded, audited",
        "proxied",
        "open connection dropped",
    }


@pytest.mark.timeout(300)
def test_datapath_names_the_explained_reason_and_policy_under_tiers():
    outcomes = set()
    with laboratory() as kernel:
        for seed in range(10):
            pick = Random(seed)
            kernel.realise(world := build_cluster(add_tiers(pick, draw(pick))))
            trial = Comparison(kernel, world, f"seed {seed}")
            outcomes.update(trial.compare_one(pick) for _ in range(100))
    assert outcomes >= {"forwarded by a policy", "dropped by default", "dropped by a policy across clusters"}
