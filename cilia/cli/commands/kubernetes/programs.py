"""Runs ``kubectl`` and ``helm`` for one kubeconfig context and Cilia's namespace."""

import os
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import IO, Any, Final, TypeVar

import msgspec

from cilia.cli.commands.kubernetes.choice import KUBERNETES
from cilia.runtime.errors import BadInput, Failure

T = TypeVar("T")

NAMESPACE: Final = "cilia-system"
POLL_SECONDS: Final = 2.0


class ProgramFailed(Failure):
    """kubectl or helm is missing or has failed. ``words`` is its error output."""

    def __init__(self, program: str, words: str) -> None:
        super().__init__(f"{program}: {words}")
        self.words = words


class Deadline:
    """A time limit that several waiting calls of kubectl share."""

    def __init__(self, seconds: float) -> None:
        self._end = time.monotonic() + seconds

    def option(self) -> str:
        """Return ``--timeout`` with the remaining time."""
        return f"--timeout={max(1, round(self._end - time.monotonic()))}s"

    def attempts(self) -> Iterator[bool]:
        """Yield immediately and then at intervals, with True for the last attempt."""
        while time.monotonic() < self._end:
            yield False
            time.sleep(max(0.0, min(POLL_SECONDS, self._end - time.monotonic())))
        yield True


@dataclass(frozen=True, slots=True)
class Programs:
    """Runs kubectl and helm. Each call returns the output, or raises :class:`ProgramFailed`."""

    context: str
    """The kubeconfig context; empty for the current context."""
    namespace: str
    timeout_seconds: float | None = None
    """Time limit of each call."""

    def with_timeout(self, seconds: float = 10.0) -> "Programs":
        """Return a copy for optional calls, which must not hang on a dead node or API server."""
        return replace(self, timeout_seconds=seconds)

    def kubectl(self, *words: str, text: str = "") -> str:
        """Run kubectl with ``text`` as its standard input."""
        return self._run("kubectl", words, input=text, stdout=subprocess.PIPE)

    def helm(self, *words: str, text: str = "") -> str:
        """Run helm with ``text`` as its standard input."""
        return self._run("helm", words, input=text, stdout=subprocess.PIPE)

    def get(self, shape: type[T], *words: str) -> T:
        """Run ``kubectl get``, and decode its output as ``shape``."""
        return msgspec.json.decode(self.kubectl("get", *words, "--output=json"), type=shape)

    def find(self, shape: type[T], *words: str) -> T | None:
        """Return one object as ``shape``, or None if it does not exist."""
        text = self.kubectl("get", *words, "--ignore-not-found", "--output=json")
        return msgspec.json.decode(text, type=shape) if text.strip() else None

    def transfer(self, *words: str, stdin: IO[bytes] | None = None, stdout: IO[bytes] | None = None) -> None:
        """Run kubectl with a file as its input or output."""
        self._run("kubectl", words, stdin=stdin or subprocess.DEVNULL, stdout=stdout or subprocess.DEVNULL)

    def command(self, program: str, *words: str) -> list[str]:
        """Return the command line of ``kubectl`` or ``helm``, with context and namespace."""
        option = "--kube-context" if program == "helm" else "--context"
        context = [f"{option}={self.context}"] if self.context else []
        return [program, *context, f"--namespace={self.namespace}", *words]

    def _run(self, program: str, words: tuple[str, ...], **streams: Any) -> str:
        command = self.command(program, *words)
        try:
            ended = subprocess.run(
                command, stderr=subprocess.PIPE, text=True, check=False, timeout=self.timeout_seconds, **streams
            )
        except FileNotFoundError:
            raise ProgramFailed(program, "not found on $PATH") from None
        except subprocess.TimeoutExpired as error:
            raise ProgramFailed(program, f"no response within {error.timeout:g} s") from None
        if ended.returncode:
            raise ProgramFailed(program, ended.stderr.strip() or f"exit code {ended.returncode}")
        return ended.stdout or ""


def programs_for(cluster: str) -> Programs:
    """Return the programs for the cluster ``k8s``, ``k8s:CONTEXT``, or an empty name.

    Raises:
        BadInput: The name has another form.
    """
    kind, _, context = cluster.partition(":")
    if kind not in ("", KUBERNETES):
        raise BadInput(
            f"--cluster {cluster}", f"expected {KUBERNETES} or {KUBERNETES}:CONTEXT for a Kubernetes cluster"
        )
    return Programs(context, os.environ.get("CILIA_NAMESPACE") or NAMESPACE)
