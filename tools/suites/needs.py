"""Checks for data that some suites need and that a clone may lack.

Each function returns what a checkout lacks and how to get it, or "" if it lacks nothing.
"""

import subprocess
from pathlib import Path

from laboratory.corpus import HOW_TO_GET, find_corpus
from laboratory.programs.former_tree import PREVIOUS


def check_corpus(root: Path) -> str:
    """Check for the NetworkPolicy cases of the corpus."""
    corpus = find_corpus(root)
    return "" if corpus and (corpus / "kubernetes-networkpolicy.json").exists() else f"needs the corpus: {HOW_TO_GET}"


def check_releases(root: Path) -> str:
    """Check for the commit of the previous release."""
    if subprocess.run(["git", "cat-file", "-e", PREVIOUS], cwd=root, capture_output=True, check=False).returncode:
        return f"needs the commit of release {PREVIOUS}: run 'git fetch --unshallow'"
    return ""
