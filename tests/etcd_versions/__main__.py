"""Runs the tests that depend on etcd's behaviour against the newest etcd in Debian.

Other suites run the same tests against the installed etcd. The tests find etcd on PATH, so
another version needs only its directory: ``python -m tests.etcd_versions --programs DIRECTORY``.
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from laboratory.programs.debian import NoPackages, unpack_unstable
from tools.kernels.images import CannotPrepare, run
from tools.tree import ROOT

PACKAGES: Final = ("etcd-server", "etcd-client")
CACHE: Final = ROOT / "build/etcd/sid"
TESTS: Final = (
    "tests/unit/store/kvstore",
    "tests/unit/laboratory/simulation/servers/test_etcd.py",
    "tests/unit/mesh/gateway",
    "tests/unit/operator/test_compaction.py",
    "tests/services/discovery/test_kvstore.py",
    "tests/services/test_full_kvstore.py",
    "tests/services/test_kvstore_status.py",
    "tests/services/test_operator.py",
    "tests/smoke",  # clusters with TLS and etcd's users
)


def main() -> int:
    """Run the tests and return pytest's exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.etcd_versions", description=__doc__)
    parser.add_argument("tests", nargs="*", default=TESTS, help="test files or directories to run instead")
    parser.add_argument("--programs", type=Path, help="directory with etcd, etcdctl and etcdutl")
    parser.add_argument("--allow-skip", action="store_true", help="succeed if etcd cannot be fetched, and say why")
    options = parser.parse_args()
    try:
        programs = (options.programs or unpack_unstable(PACKAGES, CACHE, program="etcd")).resolve()
        print(run([str(programs / "etcd"), "--version"]).splitlines()[0], flush=True)
    except (CannotPrepare, NoPackages) as problem:
        print(f"{'skipped' if options.allow_skip else 'etcd'}: {problem}", file=sys.stderr)
        return 0 if options.allow_skip else 1
    environment = os.environ | {"PATH": f"{programs}:{os.environ['PATH']}"}
    command = [sys.executable, "-m", "pytest", *options.tests]
    return subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
