"""Tests that the mesh benchmark prepares the same agent state that a real agent leaves behind."""

from pathlib import Path

from bench.mesh.agents import held_bytes
from bench.mesh.state import write_state
from bench.scale.population import Growth, node_name, pods_of
from bench.scale.rows import block_of, endpoint_row
from cilia.abi import maps
from cilia.abi.structs import HostAddressKey
from cilia.contracts.ids import Incarnation
from cilia.runtime.net.netns import boot_id
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.core.endpoint.publication import row_of
from services.agent.core.endpoint.records import PodRecords
from services.agent.core.endpoint.stages import RestoreAction, choose_restore_action
from services.agent.core.node.registration import MEMBERSHIP_FILE, read_membership


def test_benchmark_generated_agent_state_restores_expected_endpoints(tmp_path: Path) -> None:
    kernel, pods = (
        MemoryNode("192.0.2.1"),
        [pod for pod in pods_of(Growth(range(4), range(80), range(4))) if pod.node == 3],
    )
    write_state(tmp_path, kernel, 3, Incarnation(7), pods)
    records = {record.id: record for record in PodRecords(tmp_path / "endpoints").load()}
    assert len(records) == len(pods) == 20
    for pod in pods:
        record = records[pod.id]
        assert row_of(node_name(3), record) == endpoint_row(pod)
        assert (
            choose_restore_action(record, kernel.devices.links.ifindex(record.host_interface), boot_id())
            is RestoreAction.KEEP
        )
    kept = read_membership(tmp_path / MEMBERSHIP_FILE)
    assert (kept.incarnation, kept.blocks) == (7, (block_of(3),))


def test_mesh_benchmark_memory_measurement_counts_map_entries_and_excludes_agent() -> None:
    kernel = MemoryNode("192.0.2.1")
    empty = held_bytes(kernel)
    kernel.objects.map(maps.HOST_ADDRESSES).update_many((HostAddressKey(bytes([n]) * 16), 1) for n in range(100))
    assert 100 * 33 < held_bytes(kernel) - empty < 100 * 1000
    assert empty < 100_000
