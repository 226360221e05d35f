"""Runs a BPF program repeatedly, restoring the test frame before each run (bpf/tests/replay.c)."""

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from bench.programs import REPEAT, compiled
from cilia.abi.codec import U32
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.objects import LoadedObject, load
from cilia.kernel.datapath.programs import Program, RunResult, skb_context
from cilia.kernel.datapath.raw_map import RawMap

FRAME_BYTES: Final = 64


class Replay:
    """The loaded object."""

    def __init__(self, objects: LoadedObject) -> None:
        self._objects = objects

    def run(
        self, program: Program, frame: bytes, ifindex: int = 0, *, hook: str = "tc", first_port: int = 0
    ) -> RunResult:
        """Run a program REPEAT times; the result is the last run's, the time includes the replay's.

        Args:
            hook: ``tc`` or ``xdp``.
            first_port: Source port of the first run, and each has the next; 0: the frame's.
        """
        assert len(frame) == FRAME_BYTES
        self._store("original", frame + struct.pack("=Q", first_port))
        try:
            self._store(f"subject_{hook}", U32.pack(program.fileno()))
        except MapError:
            hook = "xdp_frags"  # only this refusal shows that a program is multi-buffer
            self._store(f"subject_{hook}", U32.pack(program.fileno()))
        context = skb_context(ifindex=ifindex) if hook == "tc" else struct.pack("=4xI4xI8x", len(frame), ifindex)
        result = self._objects.program(f"replay_{hook}").test_run(frame, context, REPEAT)
        assert len(result.packet) == FRAME_BYTES, "a frame's length isn't put back"
        return result

    def _store(self, name: str, value: bytes) -> None:
        with RawMap(self._objects.map_fd(name), name) as single:
            single.update_bytes(U32.pack(0), value)


@contextmanager
def loaded_replay() -> Iterator[Replay]:
    """Compile and load the programs for the block."""
    with compiled("replay") as file, load(file) as objects:
        yield Replay(objects)
