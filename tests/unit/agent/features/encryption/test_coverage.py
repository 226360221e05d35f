"""Tests that addresses stay encrypted when a restore of etcd removes them from their table."""

import pytest

from services.agent.features.encryption.coverage import (
    COVERAGE_FILE,
    Coverage,
    TableSnapshot,
    read_coverage,
    write_coverage,
)

REMOTE = {"10.2.0.0/16": 1}
KNOWN = Coverage(REMOTE, 50)


def follow(coverage, entries, sequence, ordered_ns=10):
    return coverage.updated_from(TableSnapshot(entries, sequence), ordered_ns=ordered_ns, now_ns=20)


def test_ip_stays_encrypted_until_fully_synced_cluster_state_deletes_it():
    assert not follow(KNOWN, {}, 51).entries
    assert KNOWN.updated_from(None, ordered_ns=10, now_ns=20) == KNOWN


@pytest.mark.parametrize("sequence", [3, 1_000_000_000_060])
def test_ip_lost_in_etcd_restore_stays_encrypted_until_next_encryption_command(tmp_path, sequence):
    write_coverage(str(tmp_path), {"clusters": follow(KNOWN, {}, sequence)})
    lost = read_coverage(str(tmp_path))["clusters"]
    assert follow(lost, {}, sequence + 100).entries == REMOTE
    assert not follow(lost, REMOTE, sequence + 1).lost
    assert not follow(lost, {}, sequence, ordered_ns=21).entries


@pytest.mark.parametrize("data", [b"{", b'{"pools":{"lost":{"nonsense":1}}}'])
def test_corrupt_file_of_encrypted_addresses_is_logged(tmp_path, caplog, data):
    (tmp_path / COVERAGE_FILE).write_bytes(data)
    assert read_coverage(str(tmp_path)) == {}
    assert COVERAGE_FILE in caplog.text
