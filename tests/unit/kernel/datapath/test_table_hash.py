"""The hash of the conntrack tables (bpf/maps/table.h)."""

import subprocess
from pathlib import Path

from tools.build import CC_FLAGS, ROOT


def test_conntrack_hash_spreads_evenly_spaced_keys_uniformly_for_every_seed(tmp_path: Path) -> None:
    """The hash alone, compiled for this machine: 500 secrets for each of 64 strides."""
    program = tmp_path / "spread"
    source = Path(__file__).with_name("spread.c")
    subprocess.run(["cc", *CC_FLAGS, f"-I{ROOT / 'bpf'}", "-o", program, source], check=True)
    max_empty_sets = int(subprocess.run([program], capture_output=True, check=True).stdout)
    assert 0.02 * 2048 < max_empty_sets < 0.04 * 2048
