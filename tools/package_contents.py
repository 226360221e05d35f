"""Build hook that adds the git commit ID, the Helm chart and the examples to each package.

For the package ``cilia-cli``, it also adds the Python code of ``cilia``. The hook compiles nothing.
"""

import os
import re
import runpy
import shutil
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT: Final = Path(__file__).resolve().parent.parent
CHART: Final = "deploy/helm/cilia"


def commit_of_build() -> str:
    """Return ``$CILIA_COMMIT``, for sources without git's metadata, or the commit of this tree."""
    given = os.environ.get("CILIA_COMMIT", "")
    if not re.fullmatch(r"[\w.+-]{0,64}", given, re.ASCII):
        raise SystemExit(f"CILIA_COMMIT={given!r}: expected a commit hash, such as 36902125")
    return given or str(runpy.run_path(str(ROOT / "cilia/__init__.py"))["find_commit"]())


def set_chart_versions(text: str, version: str, *, commit: str) -> str:
    """Return a Chart.yaml with a version, whose images have the tag that tools/images gives."""
    tag = f"{version}-{commit.replace('+', '_')}" if commit else version
    return re.sub(r"(?m)^version: .*\nappVersion: .*$", f"version: {version}\nappVersion: {tag}", text)


def copy_chart(root: Path, target: Path, version: str, *, commit: str) -> Path:
    """Copy a tree's chart, and make it install the images of one commit."""
    description = Path(shutil.copytree(root / CHART, target), "Chart.yaml")
    description.write_text(set_chart_versions(description.read_text(), version, commit=commit))
    return target


def portable_files() -> Iterator[Path]:
    """Yield the library's modules and protobuf descriptors, which run on every platform."""
    for pattern in ("*.py", "descriptors.binpb", "py.typed"):
        yield from sorted((ROOT / "cilia").rglob(pattern))


class ContentsHook(BuildHookInterface[Any]):
    """Adds the files that are not at their installed path in the source tree."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the files. An editable installation finds them in the checkout instead."""
        is_cli = self.metadata.name == "cilia-cli"
        if is_cli and (self.target_name, version) != ("wheel", "standard"):
            raise SystemExit("cilia-cli can only be built as an ordinary wheel: use 'pip wheel ./packages/cli'")
        self._scratch = TemporaryDirectory()
        if version == "editable":
            return
        stamp, commit = Path(self._scratch.name, "COMMIT"), commit_of_build()
        stamp.write_text(f"{commit}\n")
        files = {stamp: "COMMIT"}
        if self.target_name == "wheel":
            chart = copy_chart(ROOT, Path(self._scratch.name, "chart"), self.metadata.version, commit=commit)
            files |= {chart: "chart", ROOT / "examples": "examples"}
        if is_cli:
            files |= {path: path.relative_to(ROOT / "cilia").as_posix() for path in portable_files()}
            files[ROOT / "LICENSE"] = "LICENSE"
        library = "cilia_cli/library/cilia" if is_cli else "cilia"
        build_data["force_include"] |= {str(source): f"{library}/{target}" for source, target in files.items()}

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the temporary files."""
        self._scratch.cleanup()
