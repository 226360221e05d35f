"""Reads the two clocks that the BPF programs use.

Events use bpf_ktime_get_ns(), which is CLOCK_MONOTONIC and must be converted to Unix time. Idle
timeouts use the kernel's jiffies, which have to be read through a BPF program.
"""

import time
from dataclasses import dataclass
from typing import Final, Self

from cilia.kernel.datapath.programs import Program

CLOCK_MONOTONIC_COARSE: Final = 6
"""ID of the clock that advances once per jiffy. Python's ``time`` module does not define it."""
TICKS_PER_SECOND: Final = round(1 / time.clock_getres(CLOCK_MONOTONIC_COARSE))
"""The kernel's CONFIG_HZ, which is the rate of the coarse clock (bpf/lib/base/clock.h).

``sysconf(CLK_TCK)`` cannot be used, because it returns 100 regardless of CONFIG_HZ.
"""
TICKS_WRAP: Final = 1 << 32
"""The coarse clock wraps around at this value."""
DUMMY_FRAME: Final = bytes(64)
"""Dummy packet for test runs of the clock program, which ignores its input."""


def ktime_ns() -> int:
    """Return the present value of bpf_ktime_get_ns()."""
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC)


@dataclass(frozen=True, slots=True)
class CoarseClock:
    """Reads the kernel's jiffies by running a BPF program."""

    program: Program
    """``read_clock`` of bpf/cilia.c."""

    def now(self) -> int:
        """Return the present time in ticks, modulo TICKS_WRAP."""
        return self.program.test_run(DUMMY_FRAME).retval


@dataclass(frozen=True, slots=True)
class UnixClock:
    """Converts timestamps from bpf_ktime_get_ns() into Unix time.

    Create a new instance periodically, because a step of the wall clock changes the offset.
    """

    offset_ns: int
    """Unix time minus ktime."""

    @classmethod
    def now(cls) -> Self:
        """Measure the offset, using the fastest of three readings.

        The error of an interrupted reading would exceed the latency between two nodes.
        """
        readings = [(ktime_ns(), time.time_ns(), ktime_ns()) for _ in range(3)]
        before, unix, after = min(readings, key=lambda each: each[2] - each[0])
        return cls(unix - (before + after) // 2)

    def unix_ns(self, ktime: int) -> int:
        return ktime + self.offset_ns
