"""``kubectl`` and ``helm``, for one context and our namespace."""

import os
import subprocess
from dataclasses import dataclass
from typing import Final, TypeVar

import msgspec

from cilia.commands.kubernetes.choice import KUBERNETES
from cilia.errors import BadInput, Failure

T = TypeVar("T")

NAMESPACE: Final = "cilia-system"


class ProgramFailed(Failure):
    """Error of a program that is missing, or has failed: in its own words."""

    def __init__(self, program: str, words: str) -> None:
        super().__init__(f"{program}: {words}")
        self.words = words


@dataclass(frozen=True, slots=True)
class Programs:
    """The two programs; each call raises :class:`ProgramFailed`, or returns what was printed."""

    context: str
    """Context of the kubeconfig; empty: its current one."""
    namespace: str

    def kubectl(self, *words: str, text: str = "") -> str:
        """Run kubectl, with a text as its input."""
        return self._run("kubectl", "--context", words, text)

    def helm(self, *words: str, text: str = "") -> str:
        """Run helm, likewise."""
        return self._run("helm", "--kube-context", words, text)

    def get(self, shape: type[T], *words: str) -> T:
        """Return what ``kubectl get`` finds."""
        return msgspec.json.decode(self.kubectl("get", *words, "--output=json"), type=shape)

    def _run(self, program: str, option: str, words: tuple[str, ...], text: str) -> str:
        context = [f"{option}={self.context}"] if self.context else []
        command = [program, *context, f"--namespace={self.namespace}", *words]
        try:
            ended = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
        except FileNotFoundError:
            raise ProgramFailed(program, "not found on $PATH") from None
        if ended.returncode:
            raise ProgramFailed(program, ended.stderr.strip() or f"exit code {ended.returncode}")
        return ended.stdout


def programs_for(cluster: str) -> Programs:
    """Return the programs for ``k8s``, ``k8s:CONTEXT`` or no name.

    Raises:
        BadInput: The name is another.
    """
    kind, _, context = cluster.partition(":")
    if kind not in ("", KUBERNETES):
        raise BadInput(
            f"--cluster {cluster}", f"expected {KUBERNETES} or {KUBERNETES}:CONTEXT for a Kubernetes cluster"
        )
    return Programs(context, os.environ.get("CILIA_NAMESPACE") or NAMESPACE)
