"""Tests that a mesh reaches its target encryption state, and no node sends packets that another
drops.

Nodes may be in either step of their cluster's plan, and clusters see each other's progress late.
"""

from itertools import permutations, product
from random import Random

from hypothesis import example, given
from hypothesis import strategies as st

from cilia.contracts.encryption import Phase, Plan, Progress, Rotation, Step
from services.ipam.encryption import lockstep, steps

STAMP = steps.Stamp(1, 1)
TARGETS = st.sampled_from((Phase.OFF, Phase.STRICT, Phase.NODES_STRICT))


def accepts(receiver: Step, sender: Step) -> bool:
    if sender.sending_slot is None:
        return not receiver.phase.includes(Phase.STRICT)
    with_peers = receiver.slots[:1] if receiver.rotation is Rotation.KEYS else receiver.slots
    return receiver.phase.includes(Phase.PEERS) and sender.sending_slot in with_peers


class Mesh:
    def __init__(self, starts: list[Step], seed: int, *, is_chain: bool = False) -> None:
        self.random = Random(seed)
        self.plans = [Plan(step=each, previous=each, target=each) for each in starts]
        self.links = [(a, b) for a, b in permutations(range(len(starts)), 2) if not is_chain or abs(a - b) == 1]
        self.lossless = [(a, b) for a, b in self.links if starts[a] == starts[b]]
        self.deliver_all()

    def deliver_all(self) -> None:
        self.views = {(a, b): Progress.of(self.plans[b]) for a, b in self.links}

    def command(self, cluster: int, phase: Phase, *, rotate: bool = False) -> None:
        """Set a target. The others learn of it at once: contrary commands in flight may lose."""
        self.plans[cluster] = steps.with_target(self.plans[cluster], phase, rotate=rotate)
        self.deliver_all()

    def lead(self, cluster: int) -> None:
        stored = self.plans[cluster]
        remotes = {str(b): view for (a, b), view in self.views.items() if a == cluster}
        plan = steps.reverse_if_unwanted(lockstep.sync_with_remotes(stored, remotes, STAMP), STAMP)
        if plan == stored and plan.is_syncing:
            plan = steps.mark_acknowledged(plan)
        elif plan == stored and not plan.is_settled:
            step = steps.next_step(plan, lockstep.leading_key_step(remotes))
            plan = plan if lockstep.stragglers(plan, step, remotes) else steps.begin(plan, step, STAMP)
        self.plans[cluster] = plan
        for a, b in (*self.lossless, (cluster, cluster)):
            pairs = product(*((each.step, each.previous) for each in (self.plans[a], self.plans[b])))
            assert all(accepts(*pair) for pair in pairs), (self.plans[a], self.plans[b])

    def run(self, events: int) -> None:
        for _ in range(events):
            self.lead(self.random.randrange(len(self.plans)))
            if self.links:
                a, b = self.random.choice(self.links)
                self.views[a, b] = Progress.of(self.plans[b])

    def finish(self) -> set[Step]:
        for _ in range(200):
            before = list(self.plans)
            self.deliver_all()
            for cluster in range(len(self.plans)):
                self.lead(cluster)
            if self.plans == before:
                break
        assert all(plan.is_settled for plan in self.plans), self.plans
        return {plan.step for plan in self.plans}


@given(
    size=st.integers(1, 3),
    start=TARGETS,
    commands=st.lists(st.tuples(st.sets(st.integers(0, 2)), TARGETS, st.booleans(), st.integers(0, 50)), max_size=10),
    last=TARGETS,
    seed=st.integers(),
)
def test_any_encryption_command_sequence_converges_without_packet_loss(
    *, size: int, start: Phase, commands: list[tuple[set[int], Phase, bool, int]], last: Phase, seed: int
) -> None:
    mesh = Mesh([Step(start)] * size, seed)
    for clusters, phase, rotate, events in commands:
        for cluster in clusters:
            mesh.command(cluster % size, phase, rotate=rotate)
        mesh.run(events)
    for cluster in range(size):
        mesh.command(cluster, last)
    (step,) = mesh.finish()
    assert (step.phase, step.rotation) == (last, Rotation.IDLE)


@example(rotations=[-1, -1, 1], is_chain=True, seed=7)
@example(rotations=[2, 0, 0, 1], is_chain=True, seed=0)
@given(rotations=st.lists(st.integers(-1, 6), min_size=2, max_size=4), is_chain=st.booleans(), seed=st.integers())
def test_encryption_converges_after_mesh_connect_without_drops_between_synced_nodes(
    rotations: list[int], is_chain: bool, seed: int
) -> None:
    mesh = Mesh([Step(Phase.STRICT, 5 * each) if each >= 0 else Step() for each in rotations], seed, is_chain=is_chain)
    for cluster in range(len(rotations)):
        mesh.command(cluster, Phase.STRICT)
    mesh.run(150)
    (step,) = mesh.finish()
    # A cluster that skips ahead during a rotation can pass the leader, which adds a rotation.
    highest = max(0, *rotations)
    assert step in [Step(Phase.STRICT, 5 * (highest + extra)) for extra in range(len(rotations) - 1)]
