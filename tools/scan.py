"""Lists the packages in Cilia's images, and checks the Python ones for known vulnerabilities.

Run ``python -m tools.scan`` or ``make scan``. It installs pip-audit below build/, which queries
osv.dev or a database downloaded from there. ``--sbom`` writes all packages for other scanners,
including Debian's if this machine has the images. The exit code is 1 if there are vulnerabilities,
and 3 if the lookup failed, so that the result is unknown.
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import tomllib
import zipfile
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from functools import cache
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from tools.osv import read_database, serve
from tools.tree import ROOT

AUDIT: Final = "pip-audit==2.10.1"
HOME: Final = ROOT / "build/scan"
OSV: Final = "https://api.osv.dev/v1/query"
EXPORT: Final = "https://osv-vulnerabilities.storage.googleapis.com/PyPI/all.zip"
IMAGES: Final = ("cilia", "cilia-etcd", "cilia-nats")
PYPI: Final = "pkg:pypi/"
NOT_KNOWN: Final = 3
_RESOLVE: Final = ("-m", "pip", "install", "--dry-run", "--ignore-installed", "--quiet", "--report", "-")
_LIST_DEBIAN: Final = (
    ". /etc/os-release && dpkg-query -W -f "
    r"'pkg:deb/debian/${Package}@${Version}?arch=${Architecture}&distro='$VERSION_CODENAME'\n'"
)


class LookupFailed(Exception):
    """The vulnerability lookup failed for at least one package."""


class Package(NamedTuple):
    """A package, with its package URL (purl)."""

    name: str
    version: str
    url: str


@cache
def locked_packages() -> Sequence[Package]:
    """Return the Python dependencies that the Dockerfile installs, in their locked versions."""
    lock = ROOT / "requirements.lock"
    wanted = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    command = (sys.executable, *_RESOLVE, "-c", str(lock), *wanted)
    resolved = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    found = [(each["metadata"]["name"].lower(), each["metadata"]["version"]) for each in resolved["install"]]
    return [Package(name, version, f"{PYPI}{name}@{version}") for name, version in sorted(found)]


def page_packages() -> list[Package]:
    """Return the npm packages that are bundled into the web page."""
    locked = json.loads((ROOT / "web/package-lock.json").read_text())["packages"]
    found = [
        (path.rpartition("node_modules/")[2], each) for path, each in locked.items() if path and not each.get("dev")
    ]
    return [Package(name, each["version"], f"pkg:npm/{quote(name)}@{each['version']}") for name, each in found]


def debian_packages() -> list[Package]:
    """Return Debian's packages in the images that this machine has."""
    found = set[str]()
    for image in IMAGES if shutil.which("docker") else ():
        command = ("docker", "run", "--rm", "--pull", "never", image, "sh", "-c", _LIST_DEBIAN)
        found.update(subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines())
    named = [(url.partition("?")[0].rpartition("/")[2].partition("@"), url) for url in sorted(found)]
    return [Package(name, version, url) for (name, _, version), url in named]


def audit(packages: Iterable[Package], service: str) -> list[Any]:
    """Run pip-audit, and return its result for each package.

    Raises:
        LookupFailed: pip-audit failed, or skipped a package.
    """
    program = HOME / "bin/pip-audit"
    if not program.exists():
        subprocess.run((sys.executable, "-m", "venv", str(HOME)), check=True)
        subprocess.run((str(HOME / "bin/pip"), "install", "--quiet", AUDIT), check=True)
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as pinned:
        pinned.write("".join(f"{each.name}=={each.version}\n" for each in packages))
        pinned.flush()
        options = ("--format", "json", "--progress-spinner", "off", "--no-deps", "--disable-pip", "-r", pinned.name)
        command = (str(program), "--vulnerability-service", "osv", "--osv-url", service, *options)
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    if not done.stdout:
        raise LookupFailed((done.stderr.splitlines() or ["pip-audit said nothing"])[-1])
    answers: list[Any] = json.loads(done.stdout)["dependencies"]
    for answer in answers:
        if "skip_reason" in answer:  # pip-audit itself would call that "no known vulnerabilities"
            raise LookupFailed(answer["skip_reason"])
    return answers


def bill_of_materials(packages: Iterable[Package]) -> dict[str, Any]:
    """Return packages as CycloneDX, which all scanners read."""
    components = [
        {"type": "library", "name": each.name, "version": each.version, "purl": each.url} for each in packages
    ]
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "components": components}


def main(words: Sequence[str] | None = None) -> int:
    """List packages and what is known about them."""
    parser = argparse.ArgumentParser(prog="tools.scan", description=__doc__)
    parser.add_argument("--database", type=Path, metavar="ZIP", help=f"use this local copy of {EXPORT}")
    parser.add_argument(
        "--service", default=OSV, metavar="URL", help="query this mirror of osv.dev (default: %(default)s)"
    )
    parser.add_argument("--sbom", type=Path, metavar="FILE", help="write all packages to FILE as CycloneDX JSON")
    arguments = parser.parse_args(words)
    ours, debian = locked_packages(), debian_packages()
    packages = (*ours, *page_packages(), *debian)
    if arguments.sbom:
        arguments.sbom.write_text(json.dumps(bill_of_materials(packages), indent=1))
    for package in packages:
        print(f"{package.name:45} {package.version}")
    if not debian:
        print("Debian's packages are not listed: Cilia's images are missing; run 'docker compose build'")
    asked = [package for package in packages if package.url.startswith(PYPI)]
    try:
        with serve(read_database(arguments.database)) if arguments.database else nullcontext(arguments.service) as url:
            answers = audit(asked, url)
    except (LookupFailed, OSError, ValueError, zipfile.BadZipFile) as reason:
        print(f"NOT KNOWN whether they have vulnerabilities: {arguments.database or arguments.service}: {reason}")
        print(f"Where osv.dev can't be reached, --database takes a copy of {EXPORT}")
        return NOT_KNOWN
    known = [(answer, each) for answer in answers for each in answer["vulns"]]
    for answer, each in known:
        better = ", ".join(each["fix_versions"]) or "no version yet"
        print(f"VULNERABLE {answer['name']} {answer['version']}: {each['id']}, fixed in {better}")
    print(f"{len(known)} known vulnerabilities in {len(answers)} packages of Python")
    print("npm and Debian packages were not checked; pass the output of --sbom to another scanner")
    return int(bool(known))


if __name__ == "__main__":
    sys.exit(main())
