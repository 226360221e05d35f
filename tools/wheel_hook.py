"""Build hook of the ``cilia`` wheel: compiles the non-Python parts, and sets the platform tag.

It first checks that the compilers are installed.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any, Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))  # hatchling loads this file by its path

from tools import build, package_contents

PROGRAMS: Final = {"cc": "gcc", "clang": "clang", "llvm-strip": "llvm"}
"""Program -> its package in Debian and Ubuntu."""
HEADERS: Final = {"stdio.h": "libc6-dev", "bpf/libbpf.h": "libbpf-dev", "Python.h": "python3-dev"}
"""Header -> its package in Debian and Ubuntu."""
_ALTERNATIVE: Final = "the command line alone needs no compiler: pip install ./packages/cli"


def check_prerequisites() -> None:
    """Exit with the command that installs the missing compilers and headers, if any are missing."""
    if os.uname().sysname != "Linux":
        raise SystemExit(f"Cilia's full package is for Linux only; {_ALTERNATIVE}")
    missing = {name: package for name, package in PROGRAMS.items() if not shutil.which(name)}
    missing |= {name: package for name, package in HEADERS.items() if "cc" in missing or not _has_header(name)}
    if missing:
        raise SystemExit(
            f"building Cilia needs {', '.join(missing)}: on Debian or Ubuntu, run "
            f"'sudo apt-get install {' '.join(missing.values())}'; {_ALTERNATIVE}"
        )


def _has_header(name: str) -> bool:
    command = ("cc", "-E", f"-I{sysconfig.get_path('include')}", "-")
    return not subprocess.run(command, input=f"#include <{name}>".encode(), capture_output=True, check=False).returncode


class WheelHook(package_contents.ContentsHook):
    """Compiles everything before hatchling gathers the files, also for an editable installation."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile, and tag the wheel for this machine; tools/manylinux.py makes it portable.

        The test helpers (``laboratory``) are included only if ``$CILIA_LABORATORY`` is set.
        """
        check_prerequisites()
        super().initialize(version, build_data)
        for step in (
            build.build_objects,
            build.build_extension,
            build.build_plugin,
            build.build_page,
            build.build_envoy_api,
            build.build_envoy_library,
        ):
            step()
        build_data["pure_python"] = False
        build_data["tag"] = f"cp311-abi3-linux_{build.MACHINE}"  # cffi uses only Python's stable ABI
        if os.environ.get("CILIA_LABORATORY"):
            build_data["force_include"][str(build.ROOT / "laboratory")] = "laboratory"
