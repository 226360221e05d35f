"""Runs all policy benchmarks: resolution at scale, time to enforcement, fan-out to 1,000 agents.

``python -m bench.policy [--json] [--quick]`` takes about three minutes. ``--quick`` measures only
the policy component, and gives its replicas fewer policies.
"""

import sys

import uvloop

from bench.policy_agents import measure_agents
from bench.policy_nodes import measure_nodes
from bench.policy_replicas import measure_replicas
from bench.policy_scale import measure_scale
from bench.report import report


def main() -> None:
    """Measure and print."""
    quick = "--quick" in sys.argv
    report([*measure_scale(), *uvloop.run(measure_replicas(quick=quick))])
    if not quick:
        report([*measure_nodes(), *uvloop.run(measure_agents())])


if __name__ == "__main__":
    main()
