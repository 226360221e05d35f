"""Tests that a state directory records its node's name and cannot be used by another node."""

import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from cilia.contracts.ids import NodeName
from cilia.runtime.files.formats import FORMAT_VERSION
from services.agent.base.config import Config
from services.agent.base.errors import StateOwnerMismatch
from services.agent.base.state import StateOwner, claim_state, owner_file, read_owner


def config(directory: Path) -> Config:
    return Config(node=NodeName("node1"), ipv4="192.0.2.1", state_directory=str(directory))


def test_agent_rejects_state_directory_of_other_node_or_cluster(tmp_path: Path) -> None:
    own = config(tmp_path)
    for _ in range(2):
        claim_state(own)
    for other in (replace(own, node=NodeName("node2")), replace(own, cluster="other")):
        with pytest.raises(
            StateOwnerMismatch, match="has the state of node 'node1' of cluster 'local', but this agent is node"
        ):
            claim_state(other)
    assert read_owner(owner_file(own)) == StateOwner("local", NodeName("node1"), FORMAT_VERSION)


@pytest.mark.parametrize("content", [b"", b"{}", b"\xff", b'{"cluster":"local","node":7}'])
def test_corrupt_state_directory_owner_file_is_replaced(tmp_path: Path, content: bytes) -> None:
    own = config(tmp_path)
    owner_file(own).write_bytes(content)
    claim_state(own)
    assert read_owner(owner_file(own)) == StateOwner("local", NodeName("node1"), FORMAT_VERSION)
    assert (tmp_path / "node.json.damaged").read_bytes() == content


def test_unwritable_state_directory_does_not_block_agent_start(tmp_path: Path) -> None:
    claim_state(config(tmp_path / "missing"))
    assert not os.listdir(tmp_path)
