"""Runs a component or an agent, and records for how long its event loop is blocked.

``python -m bench.scale.loop_probe FILE python -m services.policy ...``

A timer fires every 20 ms. The time between two ticks is an upper bound of the longest block, and
exceeds it by at most one period. Cilia itself has no such timer, because it would keep waking idle
processes.
"""

import asyncio
import gc
import runpy
import sys
import threading
import time
import traceback
from collections.abc import Mapping
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
import uvloop

TICK_SECONDS: Final = 0.02
STACK_SECONDS: Final = 0.06
"""Age of the last tick at which the loop's stack is sampled, and the interval of the samples."""
STACK_FRAMES: Final = 14


class Block(msgspec.Struct, frozen=True):
    """The interval between two ticks. Each is one line of the file."""

    began: float
    """Time on the monotonic clock, which all processes share."""
    wall_ms: float
    cpu_ms: float
    """CPU time of the loop's thread. Unlike wall time, it excludes waiting for a core."""
    gc_ms: float
    """CPU time of the garbage collector, in any thread."""
    stack: tuple[str, ...]
    """The middle one of the sampled stacks, innermost frame first."""


class LoopProbe:
    """Writes each interval that is the longest so far in its second."""

    def __init__(self, output: BinaryIO) -> None:
        self._output = output
        self._wall, self._cpu = time.monotonic(), time.thread_time()
        self._gc_began = self._gc_seconds = 0.0
        self._longest = (0, 0.0, 0.0)
        self._stacks: list[tuple[str, ...]] = []

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        """Watch a loop that the calling thread is about to run."""
        gc.callbacks.append(self._time_collection)
        threading.Thread(target=self._sample, args=(threading.get_ident(),), daemon=True).start()
        loop.call_soon(self._tick, loop)

    def _tick(self, loop: asyncio.AbstractEventLoop) -> None:
        now, used = time.monotonic(), time.thread_time()
        wall, cpu = now - self._wall, used - self._cpu
        second, max_wall, max_cpu = self._longest if self._longest[0] == int(now) else (int(now), 0.0, 0.0)
        if wall > max_wall or cpu > max_cpu:
            self._longest = (second, max(wall, max_wall), max(cpu, max_cpu))
            stack = self._stacks[len(self._stacks) // 2] if self._stacks else ()
            block = Block(self._wall, wall * 1e3, cpu * 1e3, self._gc_seconds * 1e3, stack)
            self._output.write(msgspec.json.encode(block) + b"\n")
        self._wall, self._cpu, self._gc_seconds, self._stacks = now, used, 0.0, []
        loop.call_later(TICK_SECONDS, self._tick, loop)

    def _time_collection(self, phase: str, _: Mapping[str, int]) -> None:
        if phase == "start":
            self._gc_began = time.thread_time()
        else:
            self._gc_seconds += time.thread_time() - self._gc_began

    def _sample(self, thread: int) -> None:
        while True:
            time.sleep(STACK_SECONDS)
            if time.monotonic() - self._wall > STACK_SECONDS:
                self._stacks.append(_stack_of(thread))


def _stack_of(thread: int) -> tuple[str, ...]:
    frames = list(traceback.walk_stack(sys._current_frames()[thread]))[:STACK_FRAMES]
    return tuple(f"{frame.f_code.co_filename}:{line} {frame.f_code.co_name}" for frame, line in frames)


def read_blocks(path: Path) -> list[Block]:
    """Return the complete lines of a probe's file."""
    return msgspec.json.Decoder(Block).decode_lines(path.read_bytes().rpartition(b"\n")[0])


def main() -> None:
    """Run the module of the command line, with a probe on the first loop that it creates."""
    path, sys.argv = sys.argv[1], sys.argv[sys.argv.index("-m") + 1 :]
    create_loop = uvloop.new_event_loop
    with Path(path).open("ab", buffering=0) as output:

        def create_probed_loop() -> uvloop.Loop:
            uvloop.new_event_loop = create_loop
            loop = create_loop()
            LoopProbe(output).attach(loop)
            return loop

        uvloop.new_event_loop = create_probed_loop
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
