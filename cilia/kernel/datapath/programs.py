"""Handles of loaded BPF programs, and test runs on a given packet (BPF_PROG_TEST_RUN)."""

import struct
from pathlib import Path
from typing import NamedTuple, Self

from cilia.kernel.datapath.descriptor import Descriptor, check_errno, ffi, get_pinned, lib

GROWTH_BYTES = 256
"""Bytes by which a packet may grow during a test run, for example through encapsulation."""

CONTEXT_BYTES = 256
"""Size of the buffer for a run's output context. struct __sk_buff has 192 bytes in Linux 6.18."""


class RunResult(NamedTuple):
    """Outcome of test runs of a program on a packet."""

    retval: int
    packet: bytes
    duration_ns: int
    """Mean duration of the runs."""
    context: bytes
    """The context as the program left it; empty unless one was given."""


class ProgramInfo(NamedTuple):
    """Properties of a program in the kernel."""

    id: int
    """ID of the program, as in ``bpftool prog``."""
    instructions: int
    """Number of instructions after the verifier's rewrites, including subprograms."""
    verified_instructions: int
    """Instructions that the verifier processed on all paths. Its limit is one million.

    The value is 0 before Linux 5.16.
    """
    jited_bytes: int
    """Bytes of machine code; 0 if there is none."""


def skb_context(
    *, ifindex: int = 0, ingress_ifindex: int = 0, mark: int = 0, cb: tuple[int, ...] = (), gso_size: int = 0
) -> bytes:
    """Pack the fields of ``struct __sk_buff`` that a test run of a TC program may set.

    Args:
        ifindex: A device in the caller's network namespace, or 0.
        cb: Up to five 32-bit values for the control block.
        gso_size: Payload bytes per GSO segment; 0 for a packet without GSO.
    """
    words = (*cb, 0, 0, 0, 0, 0)[:5]
    return struct.pack("=8xI24xII4x5I108xI", mark, ingress_ifindex, ifindex, *words, gso_size)


class Program(Descriptor):
    """A program in the kernel."""

    def __init__(self, fd: int, name: str) -> None:
        super().__init__(fd)
        self.name = name

    @classmethod
    def open_pinned(cls, path: Path) -> Self:
        """Open the program pinned at ``path``; raises NotPinned."""
        return cls(get_pinned(path), path.name)

    @classmethod
    def open_by_id(cls, number: int, name: str) -> Self:
        """Open any loaded program by its ID. Raises KernelError (ENOENT) if it does not exist."""
        return cls(check_errno(lib.bpf_prog_get_fd_by_id(number), f"open program {name} by ID {number}"), name)

    @property
    def id(self) -> int:
        """The kernel's ID of the program, as in ``bpftool prog``."""
        return self.info().id

    def info(self) -> ProgramInfo:
        """Return the program's properties. Raises KernelError."""
        info = ffi.new("struct cilia_program_info *")
        check_errno(lib.cilia_program_info(self.fileno(), info), f"get info of program {self.name}")
        return ProgramInfo(info.id, info.instructions, info.verified_instructions, info.jited_bytes)

    def test_run(self, packet: bytes, context: bytes = b"", repeat: int = 1, *, flags: int = 0) -> RunResult:
        """Run the program on an Ethernet frame, without sending anything (BPF_PROG_TEST_RUN).

        Args:
            context: Leading part of ``struct __sk_buff`` (see skb_context) or ``struct xdp_md``.
            repeat: Number of runs. The output packet of each run is the input of the next.
            flags: The kernel's ``BPF_F_TEST_*`` flags.

        Raises:
            KernelError: EINVAL if the packet is shorter than an Ethernet header, or the context
                sets a field that the kernel does not allow.
        """
        source = ffi.from_buffer(packet)
        packet_out = bytearray(len(packet) + GROWTH_BYTES)
        context_in = ffi.from_buffer(context)
        context_out = bytearray(CONTEXT_BYTES if context else 0)
        held = ffi.from_buffer(packet_out), ffi.from_buffer(context_out)
        run = ffi.new(
            "struct cilia_test_run *",
            {
                "packet": source,
                "packet_size": len(packet),
                "packet_out": held[0],
                "packet_out_size": len(packet_out),
                "context": context_in if context else ffi.NULL,
                "context_size": len(context),
                "context_out": held[1] if context else ffi.NULL,
                "context_out_size": len(context_out),
                "repeat": repeat,
                "flags": flags,
            },
        )
        check_errno(lib.cilia_test_run(self.fileno(), run), f"run program {self.name}")
        return RunResult(
            run.retval,
            bytes(packet_out[: run.packet_out_size]),
            run.duration_ns,
            bytes(context_out[: run.context_out_size]),
        )
