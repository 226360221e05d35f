"""Fuzzes the BPF programs against a Python model, with any number of packets.

Usage: ``python -m tests.bpf.fuzz [--packets N] [--nearly SHARE] [--broken SHARE] [--seed N]
[--services]``
"""

from argparse import ArgumentParser
from time import monotonic

from cilia.abi.enums import DropReason, Outcome
from tests.bpf.fuzz.campaign import Shares, laboratory, run
from tests.bpf.fuzz.service_campaign import TRANSLATED, run_with_services


def main() -> None:
    arguments = ArgumentParser(prog="python -m tests.bpf.fuzz", description=__doc__)
    arguments.add_argument("--packets", type=int, default=100_000)
    arguments.add_argument("--nearly", type=float, default=0.5, help="share of nearly valid frames, 0..1")
    arguments.add_argument("--broken", type=float, default=0.05, help="share of broken frames, 0..1")
    arguments.add_argument("--seed", type=int, default=1)
    arguments.add_argument("--services", action="store_true", help="with services in the maps")
    given = arguments.parse_args()
    began = monotonic()
    with laboratory() as node:
        outcomes = (run_with_services if given.services else run)(
            node, given.seed, given.packets, Shares(given.nearly, given.broken)
        )
    translated = outcomes.pop(TRANSLATED, 0)
    names = {each.value: each.name.lower() for each in (*Outcome, *DropReason)}
    for reason, frames in outcomes.most_common():
        print(f"{frames:>9}  {names[reason]}")
    print(f"{given.packets:>9}  frames, {translated} translated, none different, in {monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
