"""The order in which an agent's tables change does not matter.

One table after another falls behind the others, and later catches up from a snapshot, while pods,
policies, Services and nodes come and go. No process may log a traceback, and in the end every node
equals a fresh computation from etcd.
"""

import pytest

from laboratory.simulation.world.draw import draw
from laboratory.simulation.world.simulation import simulate


@pytest.mark.parametrize("seed", [1, 9, 21])
def test_nodes_converge_whichever_table_lags(seed):
    history = draw(seed, 1, 3, 1, ["stall", "remove"])
    assert {"stall", "remove"} <= {act.name for act in history}
    assert simulate(seed, history).failure == ""
