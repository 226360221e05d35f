"""Tests small datapath helpers: clocks, test-run contexts, per-CPU sums and error messages."""

import errno
import struct
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.abi.structs import Metric
from cilia.kernel.datapath.clock import UnixClock, ktime_ns
from cilia.kernel.datapath.errors import (
    ENOTSUPP,
    CannotMigrate,
    KernelError,
    LoadFailed,
    MapError,
    MapFull,
    MapMismatch,
    NotPinned,
    UnknownName,
    VariableMismatch,
    describe_errno,
)
from cilia.kernel.datapath.features import is_bpffs, kernel_version
from cilia.kernel.datapath.per_cpu_map import sum_values
from cilia.kernel.datapath.programs import skb_context

OBJECT = Path("/somewhere/cilia.o")


def test_ktime_is_monotonic_and_converts_to_unix_time_by_offset() -> None:
    clock = UnixClock(offset_ns=1_000)
    earlier, later = ktime_ns(), ktime_ns()
    assert later >= earlier
    assert clock.unix_ns(later) - clock.unix_ns(earlier) == later - earlier
    assert clock.unix_ns(0) == 1_000


def test_current_ktime_converts_to_plausible_unix_time() -> None:
    assert UnixClock.now().unix_ns(ktime_ns()) > 1_700_000_000 * 10**9


def test_bpf_test_run_context_offsets_match_kernel_sk_buff() -> None:
    """Offsets of struct __sk_buff in linux/bpf.h."""
    context = skb_context(ifindex=3, ingress_ifindex=4, mark=5, cb=(6, 7), gso_size=8)
    fields = {"mark": 8, "ingress_ifindex": 36, "ifindex": 40, "cb[0]": 48, "cb[1]": 52, "cb[2]": 56, "gso_size": 176}
    read = {name: struct.unpack_from("=I", context, offset)[0] for name, offset in fields.items()}
    assert read == {
        "mark": 5,
        "ingress_ifindex": 4,
        "ifindex": 3,
        "cb[0]": 6,
        "cb[1]": 7,
        "cb[2]": 0,
        "gso_size": 8,
    }
    assert sum(map(bool, context)) == 6


@given(st.lists(st.tuples(st.integers(0, 2**63), st.integers(0, 2**63)), min_size=1, max_size=8))
def test_per_cpu_structs_are_summed_field_by_field(values: list[tuple[int, int]]) -> None:
    total = sum_values([Metric(*value) for value in values])
    assert total == Metric(sum(one for one, _ in values), sum(other for _, other in values))
    assert sum_values([one for one, _ in values]) == total.packets


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (KernelError("pin /x", errno.EEXIST), "failed to pin /x: EEXIST: File exists"),
        (KernelError("attach", ENOTSUPP), "failed to attach: ENOTSUPP: Not supported by the kernel"),
        (LoadFailed(OBJECT, "", errno.EINVAL, " \n"), "failed to load cilia.o: EINVAL: Invalid argument"),
        (
            LoadFailed(OBJECT, "from_pod", errno.EACCES, "R1 invalid\n"),
            "failed to load cilia.o, program from_pod: EACCES: Permission denied\nR1 invalid",
        ),
        (MapError("flows", "walk", errno.EPERM), "failed to walk map flows: EPERM: Operation not permitted"),
        (
            MapFull("flows", 64, errno.E2BIG, key=b"\1\2", done=7),
            "failed to update map flows, key 0102: E2BIG: Argument list too long "
            "(the map is full: 64 entries; 7 entries of this batch were written)",
        ),
        (NotPinned(Path("/pins/flows")), "no BPF object is pinned at /pins/flows"),
        (
            MapMismatch("flows", {"key_size": (4, 8), "kind": (1, 9)}),
            "incompatible map flows: key_size is 4, wanted 8, kind is 1, wanted 9",
        ),
        (CannotMigrate("flows", "packets is 256"), "cannot migrate map flows: packets is 256"),
        (
            UnknownName(OBJECT, "variable", "mtu", ["node_ipv4", "is_native"]),
            "cilia.o: no variable 'mtu'; it has is_native, node_ipv4",
        ),
        (UnknownName(OBJECT, "map", "flows", []), "cilia.o: no map 'flows'; it has none"),
        (
            VariableMismatch(OBJECT, "gateway_mac", 6, b"12345"),
            "cilia.o: variable 'gateway_mac' has 6 bytes, and 5 bytes doesn't fit",
        ),
        (VariableMismatch(OBJECT, "port", 2, 1 << 16), "cilia.o: variable 'port' has 2 bytes, and 65536 doesn't fit"),
    ],
)
def test_bpf_error_message_names_operation_object_and_cause(error: Exception, text: str) -> None:
    assert str(error) == text


def test_bpf_error_shows_unknown_errno_as_number() -> None:
    assert describe_errno(4095).startswith("4095: ")


@pytest.mark.parametrize(
    ("release", "expected"),
    [("6.1.0-18-amd64", (6, 1)), ("6.12", (6, 12)), ("6.18.44-fc", (6, 18)), ("7.0-rc1", (7, 0))],
)
def test_kernel_version_is_parsed_as_major_and_minor(
    monkeypatch: pytest.MonkeyPatch, release: str, expected: tuple[int, int]
) -> None:
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(release=release))
    assert kernel_version() == expected


@pytest.mark.parametrize(
    ("mounts", "expected"),
    [
        (b"", False),
        (b"bpf /sys/fs/bpf bpf rw 0 0\n", True),
        (b"tmpfs /sys/fs/bpf tmpfs rw 0 0\n", False),
        (b"bpf /sys/fs/bpf bpf rw 0 0\ntmpfs /sys/fs/bpf tmpfs rw 0 0\n", False),
        (b"tmpfs /sys/fs/bpf tmpfs rw 0 0\nbpf /sys/fs/bpf bpf rw 0 0\n", True),
        (b"bpf /sys/fs/bpf/other bpf rw 0 0\n", False),
        (b"bpf /sys/fs/bpf bpf rw 0 0\nstick /media/\xff\xe2\x80\xa8\x0c fuse rw 0 0\n", True),
    ],
)
def test_bpffs_check_uses_topmost_mount(monkeypatch: pytest.MonkeyPatch, mounts: bytes, expected: bool) -> None:
    monkeypatch.setattr(Path, "read_bytes", lambda _self: mounts)
    assert is_bpffs(Path("/sys/fs/bpf")) is expected
