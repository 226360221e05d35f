"""Build the sdist, the full wheel, the command line's wheel and the chart archive.

The wheels and the chart are built from the sdist. That keeps stale build output out of them,
ensures that all come from the same commit, and shows that the sdist is complete.
"""

import argparse
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from cilia import __version__
from cilia.runtime.errors import Failure
from tools.manylinux import make_portable
from tools.package_contents import copy_chart
from tools.tree import ROOT


class Packages(NamedTuple):
    """Paths of the built files."""

    sdist: Path
    wheel: Path
    cli: Path
    chart: Path


def build_packages(directory: Path) -> Packages:
    """Build all packages into a directory.

    Raises:
        subprocess.CalledProcessError: A build failed.
    """
    directory, name = directory.resolve(), f"cilia-{__version__}"
    directory.mkdir(parents=True, exist_ok=True)
    sdist = _build("sdist", ROOT, directory)
    with TemporaryDirectory() as scratch:
        subprocess.run(("tar", "-xf", str(sdist), "-C", scratch), check=True, capture_output=True, text=True)
        sources, chart = Path(scratch, name), directory / f"{name}.tgz"
        cli = _build("wheel", sources / "packages/cli", directory)
        wheel = make_portable(_build("wheel", sources, Path(scratch)), directory)
        commit = (sources / "cilia/COMMIT").read_text().strip()
        with tarfile.open(chart, "w:gz") as archive:
            archive.add(copy_chart(sources, Path(scratch, "chart"), __version__, commit=commit), "cilia")
    return Packages(sdist, wheel, cli, chart)


def _build(target: str, project: Path, directory: Path) -> Path:
    print(f"building the {target} of {project.name}", file=sys.stderr)
    with TemporaryDirectory() as scratch:
        command = (sys.executable, "-m", "hatchling", "build", "--target", target, "--directory", scratch)
        subprocess.run(command, cwd=project, check=True, capture_output=True, text=True)
        (built,) = Path(scratch).iterdir()
        return Path(shutil.copy(built, directory))


def main() -> int:
    """Build the packages and print their paths."""
    parser = argparse.ArgumentParser(prog="python -m tools.dist", description=__doc__)
    parser.add_argument("directory", nargs="?", type=Path, default=ROOT / "dist", help="default: dist")
    try:
        print(*build_packages(parser.parse_args().directory), sep="\n")
    except subprocess.CalledProcessError as error:
        print(f"{error.stdout}{error.stderr}dist: {' '.join(error.cmd)}: exit {error.returncode}", file=sys.stderr)
        return 1
    except (Failure, OSError) as error:
        print(f"dist: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
