"""Compiles Hubble's .proto files to the descriptor set that Cilia loads at run time.

A test checks that the committed descriptors match the sources.
"""

import subprocess
import sys
from pathlib import Path
from typing import Final

PROTO: Final = Path(__file__).parents[1] / "cilia/flows/hubble/proto"
DESCRIPTORS: Final = PROTO / "descriptors.binpb"


def compile_descriptors(target: Path) -> None:
    """Write a FileDescriptorSet of all files and of what they import."""
    sources = sorted(path.name for path in PROTO.glob("*.proto"))
    options = ("-I.", "--include_imports", f"--descriptor_set_out={target}")
    subprocess.run((sys.executable, "-m", "grpc_tools.protoc", *options, *sources), cwd=PROTO, check=True)


if __name__ == "__main__":
    compile_descriptors(DESCRIPTORS)
