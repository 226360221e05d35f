"""Builds a copy of Cilia with two more kinds, each from one declaration and one module."""

import shutil
from pathlib import Path

from laboratory.programs.former_tree import ROOT

DECLARATIONS = """\
    Kind("CiliumQuarantine", _POLICY, "policy.language.quarantine:FORMAT", ("cq",), status=_ENFORCED, edition=99),
    Kind("CiliumBanner", _LB, "balancing.banner:FORMAT", ("cb",), is_namespaced=True, edition=99),
"""


def build_tree(tree: Path) -> Path:
    for package in ("cilia", "services"):
        shutil.copytree(ROOT / package, tree / package)
    for module in ("policy/language/quarantine.py", "balancing/banner.py"):
        shutil.copy(Path(__file__).with_name(Path(module).name), tree / "cilia/model" / module)
    kinds = tree / "cilia/contracts/kinds.py"
    kinds.write_text(kinds.read_text().replace("]\nKINDS", f"{DECLARATIONS}]\nKINDS"))
    return tree


def quarantine(name, app):
    spec = {"podSelector": {"matchLabels": {"app": app}}}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumQuarantine", "metadata": {"name": name}, "spec": spec}


def banner(name, text):
    metadata = {"name": name, "namespace": "shop"}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumBanner", "metadata": metadata, "spec": {"text": text}}
