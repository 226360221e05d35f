"""Tests the policy engine with a few long sequences of random changes. ``python -m
tests.property.histories`` runs more.
"""

import random

from tests.property.examples import examples
from tests.property.histories import COMPARE, PROBES, run_histories

STEPS = examples(300)


def test_incremental_policy_engine_matches_fresh_engine_and_model() -> None:
    seed = random.SystemRandom().randrange(1 << 32)
    print(f"--seed {seed}")
    assert run_histories(STEPS, seed) == (STEPS // COMPARE, STEPS // COMPARE * PROBES)
