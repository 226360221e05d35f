"""Compares policy explanations with the BPF programs' verdicts for any number of random flows.

Usage: ``python -m tests.bpf.agreement [--flows N] [--mixtures N] [--seed N]``
"""

from argparse import ArgumentParser
from itertools import product
from time import monotonic

from tests.bpf.agreement.campaign import laboratory, run
from tests.bpf.agreement.mixtures import run_mixtures


def main() -> None:
    arguments = ArgumentParser(prog="python -m tests.bpf.agreement", description=__doc__)
    arguments.add_argument("--flows", type=int, default=50_000)
    arguments.add_argument(
        "--mixtures", type=int, default=60, help="clusters with all features, with and without encryption and tiers"
    )
    arguments.add_argument("--seed", type=int, default=1)
    given = arguments.parse_args()
    began = monotonic()
    with laboratory() as kernel:
        outcomes = run(kernel, given.seed, given.flows)
    for encrypts, has_tiers in product((False, True), repeat=2):
        outcomes += run_mixtures(range(given.seed, given.seed + given.mixtures), encrypts=encrypts, has_tiers=has_tiers)
    for outcome, flows in outcomes.most_common():
        print(f"{flows:>9}  {outcome}")
    print(f"{outcomes.total():>9}  flows, none different, in {monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
