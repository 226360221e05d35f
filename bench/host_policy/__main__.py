"""Measures the cost of the host firewall and of policy tiers.

``python -m bench.host_policy [PART...] [--quick] [--json]``. docs/performance/host-policy.md
has the method.
"""

import sys

from bench.host_policy.tiers import ROUNDS as TIER_ROUNDS
from bench.host_policy.tiers import measure_tiers
from bench.host_policy.traffic import ROUNDS, measure_traffic
from bench.parts import Parts, measure_parts
from laboratory.rounds import Rounds


def main() -> int:
    """Measure and print."""
    turns = Rounds()
    parts: Parts = {
        "traffic": lambda is_quick: measure_traffic(turns, ROUNDS // 8 if is_quick else ROUNDS),
        "tiers": lambda is_quick: measure_tiers(turns, TIER_ROUNDS // 8 if is_quick else TIER_ROUNDS),
    }
    return measure_parts(__doc__, parts, quick="use an eighth of the rounds")


if __name__ == "__main__":
    sys.exit(main())
