"""Tests that incremental updates of the workload table equal a recomputation from all pods and
namespaces.
"""

from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.ids import NodeName
from cilia.contracts.workloads import Pairs, Workload, WorkloadKey
from services.kubernetes.workloads.pods import Namespace, Pod
from services.kubernetes.workloads.rows import Rows

LABELS = st.sampled_from([(), (("v", "1"),), (("v", "2"),)])
PODS = st.builds(
    lambda node, uid, labels: Pod(node, uid, uid, labels, "", ()), st.sampled_from("mn"), st.sampled_from("uv"), LABELS
)
ACTS = st.one_of(
    st.tuples(st.sampled_from(["a/x", "a/y", "b/x"]), st.none() | PODS),
    st.tuples(st.sampled_from("ab"), st.none() | LABELS),
)


@given(st.lists(ACTS, max_size=30))
def test_incremental_pod_and_namespace_updates_match_full_recomputation(
    acts: list[tuple[str, Pod | Pairs | None]],
) -> None:
    pods, namespaces, heard = dict[str, Pod](), dict[str, Namespace](), dict[WorkloadKey, Workload | None]()
    rows = Rows(pods, namespaces)
    for key, value in acts:
        pods.pop(key, None)
        namespaces.pop(key, None)
        if isinstance(value, Pod):
            pods[key] = value
        elif value is not None:
            namespaces[key] = Namespace(value)
        for pod in [key] if "/" in key else list(rows.pods_of(key)):
            changed = rows.update_pod(pod)
            assert all(heard.get(each) != row for each, row in changed.items())
            heard |= changed
        whole = {
            WorkloadKey(NodeName(each.node), name[0], name[2]): Workload(
                each.uid, each.labels, namespaces[name[0]].labels, probe_ports=()
            )
            for name, each in pods.items()
            if name[0] in namespaces
        }
        assert {each: row for each, row in heard.items() if row} == whole
        assert {each: row for shard in rows.by_node.values() for each, row in shard.items()} == whole
        assert all(rows.by_node.values())
