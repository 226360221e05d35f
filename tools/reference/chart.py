"""Copies the library's version into the Helm chart, which needs it as a literal."""

from typing import Final

from cilia import __version__
from tools.package_contents import set_chart_versions
from tools.tree import ROOT

FILE: Final = ROOT / "deploy/helm/cilia/Chart.yaml"


def render() -> str:
    """Return the text of the checkout's Chart.yaml."""
    return set_chart_versions(FILE.read_text(), __version__, commit="")
