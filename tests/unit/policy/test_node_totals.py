"""The sums of entries per node follow endpoints and policy."""

from random import Random

from services.policy.resolution.identity_nodes import IdentityNodes
from tests.unit.policy.replica import endpoint


def test_incremental_per_node_policy_map_entry_counts_match_recomputation():
    nodes, random = IdentityNodes(), Random(1)
    for _ in range(500):
        event = endpoint(random.choice("abc"), random.randint(1, 3), random.randint(300, 304))
        nodes.apply_event(event if random.random() < 0.5 else type(event)(event.key, None))
        weights = {each: random.randrange(3) for each in nodes.counts}
        assert nodes.sum_weights_by_node(weights) == {
            node: sum(map(weights.get, nodes.on(node))) for node in nodes.nodes
        }
