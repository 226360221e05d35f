"""Runs a streaming command in the background and collects its JSON lines."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, TypeVar

import msgspec

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.command_line import PROGRAM
from laboratory.wait import block_until

T = TypeVar("T")


@dataclass(frozen=True)
class Follower(Generic[T]):
    process: subprocess.Popen[bytes]
    kind: type[T]
    out: Path

    def items(self) -> list[T]:
        """Return what is printed in whole lines, without its times."""
        lines = self.out.read_text().split("\n")[:-1]
        return [msgspec.convert(msgspec.json.decode(line) | {"time_ns": 0}, self.kind) for line in lines]


@contextmanager
def following(cluster: LocalCluster, line: str, kind: type[T], room: Path) -> Iterator[Follower[T]]:
    """Run ``cilia <line> -o json``, from when it listens."""
    out, err = room / f"{kind.__name__}.out", room / f"{kind.__name__}.err"
    command = (sys.executable, "-m", PROGRAM, *line.split(), "-o", "json", "--cluster", cluster.layout.name)
    with (
        out.open("w") as stdout,
        err.open("w") as stderr,
        subprocess.Popen(command, stdout=stdout, stderr=stderr) as process,
    ):
        try:
            block_until(lambda: "listening" in err.read_text() or process.poll() is not None)
            assert process.poll() is None, err.read_text()
            yield Follower(process, kind, out)
        finally:
            process.kill()
            print(out.read_text(), err.read_text())
