"""Waits for an RCU grace period, after which no BPF program can still use a removed entry."""

import os
from functools import cache

from cilia.kernel.datapath.descriptor import check_errno, ffi, lib
from cilia.kernel.datapath.errors import KernelError

_OPERATION = "wait for an RCU grace period"


def synchronize_rcu() -> None:
    """Block until every program that was running at the call has ended, which takes about 10 ms.

    After that, map entries that nothing refers to any more may be deleted or reused.

    membarrier(2) with MEMBARRIER_CMD_GLOBAL calls the kernel's synchronize_rcu(). It fails under
    nohz_full (kernel/sched/membarrier.c), without CONFIG_MEMBARRIER, and under some seccomp
    profiles. The fallback updates a map of maps, which also waits for a grace period
    (maybe_wait_bpf_programs in kernel/bpf/syscall.c).

    Raises:
        KernelError: The fallback failed too.
    """
    if lib.cilia_synchronize_rcu() < 0:
        outer, inner = _fallback_maps()
        check_errno(lib.bpf_map_update_elem(outer, ffi.new("uint32_t *", 0), ffi.new("int *", inner), 0), _OPERATION)


@cache
def _fallback_maps() -> tuple[int, int]:
    """Return descriptors of a map of maps and of its inner map, which stay open until exit."""
    inner = check_errno(lib.cilia_create_array(-1), _OPERATION)
    try:
        return check_errno(lib.cilia_create_array(inner), _OPERATION), inner
    except KernelError:
        os.close(inner)
        raise
