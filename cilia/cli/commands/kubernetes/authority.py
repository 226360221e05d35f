"""``cilia pki rotate --authority`` on Kubernetes: replaces the certificate authorities (CAs).

Each step updates the Secret that holds the CAs, and then replaces all of Cilia's pods. The pods are
replaced because etcd reads its CAs only at startup, and only a new pod is certain to mount current
Secrets. Replacing them also closes all connections that were authenticated with a removed CA.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec

from cilia.cli.commands.kubernetes.objects import Secret
from cilia.cli.commands.kubernetes.placement import refuse_pinned
from cilia.cli.commands.kubernetes.pods import control_plane_pods
from cilia.cli.commands.kubernetes.programs import Deadline, ProgramFailed, Programs
from cilia.cli.commands.kubernetes.rollout import RolloutStopped, wait_for_rollout
from cilia.cli.commands.kubernetes.workloads import Workload, find_workloads
from cilia.cli.commands.output import inform, warn
from cilia.contracts.installation import AUTHORITY_SECRET
from cilia.runtime.errors import BadInput
from cilia.runtime.pki.errors import WrongPhase
from cilia.runtime.pki.secret import PENDING, begin_step, extra_authority

ROLLOUT_SECONDS: Final = 600.0
_DONE_TEXTS: Final = {
    "prepare": "a new authority is trusted; the next step is 'switch'",
    "switch": "the new authority has signed all certificates; the next step is 'retire'",
    "retire": "the old authority is no longer trusted",
}


def rotate_authority(programs: Programs, step: str | None) -> None:
    """Take the step ``prepare``, ``switch`` or ``retire``, or finish it after an interruption.

    Raises:
        BadInput: No step is given.
        WrongPhase: Another step comes first, or the pods were not replaced in time.
    """
    if step is None:
        raise BadInput(
            "--authority",
            "required on Kubernetes: certificates are renewed automatically there, "
            "so only the certificate authority can be rotated",
        )
    workloads = find_workloads(programs)
    refuse_pinned(workloads)
    secret = programs.get(Secret, "secret", AUTHORITY_SECRET)
    secret = _replace_secret(programs, secret, begin_step(secret.data, step, datetime.now(UTC)))
    trusted = secret.data["cluster.crt"] + extra_authority(secret.data, "cluster")
    components = [each for each in workloads if each.kind == "Deployment" and each.component != "server"]
    try:
        # The issuers are in the server pods, and update all other Secrets before they become ready.
        for group in (_select(workloads, "server"), components, _select(workloads, "agent")):
            _restart_pods(programs, group, trusted)
    except (ProgramFailed, RolloutStopped) as error:
        raise WrongPhase(step, f"{error}; run the command again to continue") from error
    _replace_secret(programs, secret, {key: value for key, value in secret.data.items() if key != PENDING})
    inform(_DONE_TEXTS[step])
    if step == "prepare" and _runs_mesh(programs, components):
        warn(
            "before the 'switch' step, run 'cilia mesh rotate CLUSTER --wait' for each remote cluster; "
            "otherwise that step disconnects them"
        )


def _select(workloads: Sequence[Workload], *components: str) -> list[Workload]:
    return [each for each in workloads if each.component in components]


def _runs_mesh(programs: Programs, workloads: Sequence[Workload]) -> bool:
    return bool(_select(workloads, "mesh") or control_plane_pods(programs, "mesh"))


def _replace_secret(programs: Programs, secret: Secret, data: Mapping[str, bytes]) -> Secret:
    """Write a Secret's data. The API server refuses if the Secret has changed since it was read."""
    body = msgspec.json.encode({"apiVersion": "v1", "kind": "Secret", "metadata": secret.metadata, "data": data})
    written = programs.kubectl("replace", "--filename=-", "--output=json", text=body.decode())
    return msgspec.json.decode(written, type=Secret)


def _restart_pods(programs: Programs, workloads: Sequence[Workload], trusted: bytes) -> None:
    """Replace the pods that started with other authorities, and wait for their successors."""
    if not workloads:
        return
    inform(f"restarting {', '.join(each.metadata.name for each in workloads)}")
    annotations = {"cilia.io/authorities": hashlib.sha256(trusted).hexdigest()}
    patch = json.dumps({"spec": {"template": {"metadata": {"annotations": annotations}}}})
    programs.kubectl("patch", *(f"{each.kind.lower()}/{each.metadata.name}" for each in workloads), f"--patch={patch}")
    components = [each.component for each in workloads]
    wait_for_rollout(programs, lambda component: component in components, Deadline(ROLLOUT_SECONDS))
    for each in _select(find_workloads(programs), *components):
        if each.awaits_deletion:
            raise RolloutStopped(f" {each.metadata.name} has the update strategy OnDelete, so delete its old pods")
