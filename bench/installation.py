"""Measures how long a new user needs to install Cilia and run its demo.

One variant starts with ``pip install`` of the wheel, and the other with ``git clone``.

pip and npm start with empty caches, so the figures include their downloads. Debian's packages are
already installed, and are not included. The clone has HEAD, without uncommitted changes.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.report import Figure, report_until_interrupted, summarize
from laboratory.programs.environment import Environment, user_variables
from tools.dist import build_packages
from tools.tree import ROOT

Steps = dict[str, tuple[str | Path, ...]]


def wheel_steps(directory: Path, wheel: Path) -> Steps:
    """Prepare an empty environment; return the commands to measure."""
    programs = Environment.create(directory).prefix / "bin"
    return {
        "pip_install": (programs / "pip", "install", wheel),
        "fetch_nats": (programs / "cilia-fetch-nats", programs),
        "demo": (programs / "cilia", "demo"),
    }


def checkout_steps() -> Steps:
    """Return the commands to measure. The first step of ``make demo`` gets a figure of its own."""
    return {
        "git_clone": ("git", "clone", ROOT.as_uri(), "checkout"),
        "setup": ("checkout/tools/bootstrap", "demo"),
        "demo": ("make", "-C", "checkout", "demo"),
    }


def time_steps(steps: Steps, directory: Path) -> dict[str, float]:
    """Run commands in a directory; return the seconds of each, and their total."""
    variables = user_variables() | {"PIP_CACHE_DIR": f"{directory}/pip", "npm_config_cache": f"{directory}/npm"}
    seconds = {}
    for name, command in steps.items():
        started = time.monotonic()
        # Unlike subprocess.run, this does not kill the demo while it removes its cluster after ^C.
        process = subprocess.Popen(command, cwd=directory, env=variables, stdout=subprocess.PIPE, text=True)
        try:
            output, _ = process.communicate()
        except KeyboardInterrupt:
            process.communicate()
            raise
        if process.returncode:
            raise SystemExit(f"{output}installation: {name} failed with exit code {process.returncode}")
        seconds[name] = time.monotonic() - started
    return seconds | {"total": sum(seconds.values())}


def measure(rounds: int, *, with_demo: bool) -> Iterator[Figure]:
    """Yield the figures of both ways to install."""
    with TemporaryDirectory() as dist:
        wheel = build_packages(Path(dist)).wheel
        for source in ("wheel", "checkout"):
            samples = []
            for _ in range(rounds):
                with TemporaryDirectory() as scratch:
                    steps = wheel_steps(Path(scratch), wheel) if source == "wheel" else checkout_steps()
                    if not with_demo:
                        del steps["demo"]
                    samples.append(time_steps(steps, Path(scratch)))
            for name in samples[0]:
                if with_demo or name != "total":
                    yield summarize(f"installation.{source}.{name}.s", "s", [each[name] for each in samples])


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m bench.installation", description=__doc__)
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    parser.add_argument("--quick", action="store_true", help="run one round instead of three")
    parser.add_argument("--no-demo", action="store_true", help="only install; start no cluster")
    options = parser.parse_args()
    figures = measure(1 if options.quick else 3, with_demo=not options.no_demo)
    return report_until_interrupted(figures, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
