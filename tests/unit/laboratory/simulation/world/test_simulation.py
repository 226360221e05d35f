"""Tests that the simulation is deterministic and detects injected bugs."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterable

import pytest

from cilia.contracts.ids import Identity
from cilia.contracts.realisation import Realised, WaitRealised
from laboratory.simulation.machine.loop import START_SECONDS
from laboratory.simulation.world.history import parse
from laboratory.simulation.world.simulation import BEGIN_SECONDS, simulate
from services.agent.core.policy.reconciler import PolicyReconciler
from services.policy.realisation.waiter import RevisionWaiter

HISTORY = """
0 pod node1 w1 a
0 pod node2 w2 b
1 pod node3 w3 c
2 apply p1 a<b
3 kill leader:policy
4 relabel w3 b
5 lose 0.2
8 apply p1 a<c
9 gone w2
12 lose 0
"""
REPLAY = """
import sys
from laboratory.simulation.world.history import parse
from laboratory.simulation.world.simulation import simulate
print(simulate(5, parse(sys.argv[1])).trace.checksum)
"""


def test_simulation_with_same_seed_is_identical_under_any_python_hash_seed() -> None:
    checksums = {
        subprocess.run(
            [sys.executable, "-c", REPLAY, HISTORY],
            env=os.environ | {"PYTHONHASHSEED": hashes},
            capture_output=True,
            check=True,
        ).stdout
        for hashes in ("1", "2")
    }
    assert len(checksums) == 1


def test_simulation_detects_false_policy_acknowledgement(monkeypatch: pytest.MonkeyPatch) -> None:
    async def say_yes(_self: RevisionWaiter, request: WaitRealised, _subjects: object = None) -> Realised:
        return Realised(request.revision, complete=True)

    monkeypatch.setattr(RevisionWaiter, "wait", say_yes)
    outcome = simulate(
        1, parse("0 pod node1 w1 a\n0 pod node2 w2 b\n2 apply p1 a<b\n4 freeze node1\n5 apply p1 a<\n8 thaw node1")
    )
    assert "passes, though it is forbidden" in outcome.failure


def test_simulation_detects_undelivered_policy(monkeypatch: pytest.MonkeyPatch) -> None:
    hand_over = PolicyReconciler._activate_batch

    async def lag(self: PolicyReconciler, identities: Iterable[Identity]) -> None:
        if asyncio.get_running_loop().time() < START_SECONDS + BEGIN_SECONDS + 3:
            await hand_over(self, identities)

    monkeypatch.setattr(PolicyReconciler, "_activate_batch", lag)
    outcome = simulate(1, parse("0 pod node1 w1 a\n4 apply p1 a<b\n5 within 2"))
    assert "another policy" in outcome.failure


def test_simulation_checks_flow_verdicts_during_run() -> None:
    outcome = simulate(1, parse("0 pod node1 w1 a\n0 pod node2 w2 b\n2 apply p1 a<b"))
    assert (outcome.failure, outcome.looks > 10) == ("", True)
