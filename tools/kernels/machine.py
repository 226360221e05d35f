"""Boots one kernel in QEMU, and reads the test results that the guest reports."""

import json
import shutil
import subprocess
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from tools.kernels.images import CACHE, ROOT, CannotPrepare, Image

MEMORY_MIB: Final = 3072


@dataclass(frozen=True, slots=True)
class Outcome:
    """Outcome of one step."""

    passed: bool
    seconds: float
    detail: str


@dataclass(frozen=True, slots=True)
class Report:
    """Report of one guest; a step that it didn't reach is missing."""

    release: str
    console: Path
    steps: Mapping[str, Outcome] = field(default_factory=dict)
    complexity: str = ""


def snapshot(tree: Path = CACHE / "tree") -> Path:
    """Copy the project, as it is built now, so that no change reaches a guest; return the copy."""
    shutil.rmtree(tree, ignore_errors=True)
    shutil.copytree(ROOT, tree, ignore=shutil.ignore_patterns(".git", ".venv", "build", ".*_cache"))
    return tree


def boot(image: Image, tree: Path, steps: Iterable[str], limit_seconds: int, *, accept: bool) -> Report:
    """Boot, wait until the guest has gone, return its report.

    Args:
        tree: The project, by ``snapshot``, as a path in the guest.
        accept: Costs of programs are measured, and growth beyond the records is no failure.
    """
    console, results = CACHE / f"{image.release}.console", CACHE / f"{image.release}.results"
    results.unlink(missing_ok=True)
    parameters = kernel_parameters(image, tree, steps, accept=accept)
    command = qemu_command(image, parameters, console=console, results=results)
    try:
        ended = subprocess.run(command, timeout=limit_seconds, capture_output=True, text=True, check=False)
    except FileNotFoundError as missing:
        raise CannotPrepare(f"qemu is needed: apt-get install {image.board.package}") from missing
    except subprocess.TimeoutExpired:
        return read_report(image.release, console, results)
    if ended.returncode:
        raise CannotPrepare(f"{image.board.qemu}: {ended.stderr.strip()}")
    return read_report(image.release, console, results)


def kernel_parameters(image: Image, tree: Path, steps: Iterable[str], *, accept: bool) -> str:
    """Return the kernel's command line; unknown words become the guest's environment."""
    words = [f"console={image.board.console}", "loglevel=4", "panic=-1", "mitigations=off"]
    words += [f"CILIA_RESULTS={image.board.results}"]
    words += [f"CILIA_TREE={tree}", f"CILIA_PYTHON={image.python}", f"CILIA_STEPS={','.join(steps)}"]
    return " ".join([*words, *(["CILIA_ACCEPT=1"] if accept else [])])


def qemu_command(image: Image, parameters: str, *, console: Path, results: Path) -> list[str]:
    """Return the command that boots an image over its root, which it only reads.

    The processor is emulated: KVM isn't everywhere, and what is tested doesn't depend on speed.
    """
    board = image.board
    return [
        *(board.qemu, "-accel", "tcg,thread=multi", *board.options, "-smp", "2", "-m", str(MEMORY_MIB)),
        *("-kernel", str(image.kernel), "-initrd", str(image.initramfs), "-append", parameters),
        *("-nodefaults", "-nographic", "-no-reboot"),
        *("-serial", f"file:{console}", "-chardev", f"file,id=results,path={results}"),
        *("-device", f"{board.results_device},chardev=results"),
        *("-virtfs", f"local,path={image.root},mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
    ]


def read_report(release: str, console: Path, results: Path) -> Report:
    """Return the report that a guest has written; a line cut short by its end is left out."""
    steps: dict[str, Outcome] = {}
    complexity = ""
    for line in results.read_text(errors="replace").splitlines() if results.exists() else ():
        try:
            said: dict[str, Any] = json.loads(line)
        except ValueError:
            continue
        complexity = said.get("complexity", complexity)
        if "step" in said:
            steps[said["step"]] = Outcome(said["passed"], said["seconds"], said["detail"])
    return Report(release, console, steps, complexity)
