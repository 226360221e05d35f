"""Tests the parts of the comparison with Cilium that need no Cilium."""

import socket
from types import SimpleNamespace

import pytest

from bench.versus.changes import Probe
from bench.versus.rows import row
from bench.versus.side import NotComparable
from laboratory.cilium.node import CiliumFailed, check_directory


@pytest.mark.parametrize(("unit", "ratio", "won"), [("1/s", 2, 2), ("Gbit/s", 2, 2), ("ms", 0.5, 1), ("mb", 0.5, 1)])
def test_ratio_is_above_one_only_if_cilia_is_ahead(unit, ratio, won):
    ours, theirs, compared = row("a", unit, {"cilia": [4, 6, 1], "cilium": [2, 2, 2]})
    assert (ours.value, theirs.value, compared.value) == (4, 2, ratio)
    assert compared.note == f"Cilia is ahead in {won} of 3"


def test_incomplete_directory_is_refused_with_its_missing_files(tmp_path):
    (tmp_path / "cilium-agent").touch()
    with pytest.raises(CiliumFailed, match=r"lacks cilium-cni, clang, bpf/bpf_lxc\.c"):
        check_directory(tmp_path)


def test_comparison_fails_if_a_denied_datagram_arrives():
    with socket.socket(type=socket.SOCK_DGRAM) as sender, socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        probe = Probe(SimpleNamespace(name="cilium"), sender, {receiver: receiver.getsockname()})
        with pytest.raises(NotComparable, match="with cilium a datagram reached"):
            probe.check_denied()
