"""RCU grace periods on kernels that refuse membarrier(2)."""

import errno
import os
import resource
from types import SimpleNamespace

import pytest

from cilia.kernel.datapath import rcu
from cilia.kernel.datapath.descriptor import lib

ROUNDS = 5


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOSYS, errno.EPERM], ids=["nohz_full", "not built", "seccomp"])
def test_rcu_grace_period_wait_still_blocks_when_membarrier_fails(monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    functions = {name: getattr(lib, name) for name in dir(lib)} | {"cilia_synchronize_rcu": lambda: -code}
    monkeypatch.setattr(rcu, "lib", SimpleNamespace(**functions))
    rcu.synchronize_rcu()
    descriptors = len(os.listdir("/proc/self/fd"))
    sleeps = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    for _ in range(ROUNDS):
        rcu.synchronize_rcu()
    if os.cpu_count() != 1:  # with one CPU, a grace period may end without a wait
        assert resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw >= sleeps + ROUNDS
    assert len(os.listdir("/proc/self/fd")) == descriptors
