"""The CNI plugin with real runtimes, which are installed first: ``python -m tests.cluster.cni``."""

import subprocess
import sys
from pathlib import Path

import pytest

from tools.tree import ROOT

if __name__ == "__main__":
    subprocess.run([ROOT / "tools/bootstrap", "runtimes"], check=True)
    sys.exit(pytest.main([str(Path(__file__).parent), *sys.argv[1:]]))
