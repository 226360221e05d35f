"""Applies or deletes policies and Services together, for ``cilia apply`` and ``cilia delete``.

The policy component stores policies, and the loadbalancer component stores Services. They share no
transaction, so both validate their objects before either stores anything. Policies are applied
first and deleted last, so that a failure never leaves a Service without its policies.
"""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from cilia.client.problems import describe_problem
from cilia.client.session import Session
from cilia.commands.policy.changes import ChangeReport, follow_change, is_dry, note_realisation
from cilia.commands.policy.clusters import Trial
from cilia.commands.service.changes import ServicesReport, follow_services, send_change
from cilia.contracts import loadbalancer
from cilia.contracts.calls import Call
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices, ServicesChanged
from cilia.contracts.policies import POLICY_APPLY, POLICY_DELETE, PoliciesChanged, PolicyChange
from cilia.errors import BadInput, Failure, Refused, Unavailable


class ObjectsReport(Struct, frozen=True):
    """Result of a change whose input has Services or related objects."""

    changes: tuple[PolicyChange, ...]
    warnings: tuple[str, ...]
    dry_run: bool
    policies: ChangeReport | None
    services: ServicesReport | None


class PartlyChanged(Failure):
    """One component stored its part, and the other failed or did not respond."""

    def __init__(self, done: str, error: Refused | Unavailable, advice: str) -> None:
        reason = describe_problem(error.problem) if isinstance(error, Refused) else error
        super().__init__(f"{done}, but the request for the other objects failed: {reason}; {advice}")


def refuse_policy_options(arguments: argparse.Namespace, example: str) -> None:
    """Refuse the options that work only for policies.

    Args:
        example: Name of an object in the input that is not a policy.
    """
    for option in ("shadow", "clusters"):
        if getattr(arguments, option, None):
            advice = f"'cilia policy {arguments.noun}' takes only the policies"
            raise BadInput(f"--{option}", f"works only for policies, but the input has {example}; {advice}")


async def change_objects(
    arguments: argparse.Namespace, session: Session, trial: Trial | None, request: ApplyServices | DeleteServices | None
) -> int:
    """Make the change and report it. Returns the exit code.

    Args:
        trial: The checked change of policies, if any.
        request: The change of Services and related objects, if any.
    """
    policies, services = await _store(arguments, session, trial, request)
    policy_report = await follow_change(arguments, session, policies) if policies else None
    service_report = await follow_services(arguments, session, services) if services else None
    reports = [each for each in (policy_report, service_report) if each]
    realisations = [each.realisation for each in reports if each.realisation]
    if arguments.output.is_data:
        changes = tuple(change for each in reports for change in each.changes)
        warnings = tuple(text for each in reports for text in each.warnings)
        arguments.output.data(ObjectsReport(changes, warnings, is_dry(arguments), policy_report, service_report))
    else:
        for each in realisations:
            await note_realisation(session, each)
    return 0 if all(each.complete for each in realisations) else 3


async def _store(
    arguments: argparse.Namespace, session: Session, trial: Trial | None, request: ApplyServices | DeleteServices | None
) -> tuple[PoliciesChanged | None, ServicesChanged | None]:
    of_policies: Call[Any, PoliciesChanged] = POLICY_APPLY if arguments.noun == "apply" else POLICY_DELETE
    call: Call[Any, ServicesChanged] = (
        loadbalancer.LOADBALANCER_APPLY if arguments.noun == "apply" else loadbalancer.LOADBALANCER_DELETE
    )
    if trial is None or trial.request is None or is_dry(arguments):
        return trial.planned if trial else None, await send_change(session, call, request) if request else None
    if request is None:
        return await session.change(of_policies, trial.request), None
    if isinstance(request, DeleteServices):
        services = await send_change(session, call, request)
        done = f"the Services and related objects were deleted in revision {services.revision}"
        with _second_part(done, "repeat the command with --ignore-not-found"):
            return await session.change(of_policies, trial.request), services
    await send_change(session, call, replace(request, dry_run=True))
    policies = await session.change(of_policies, trial.request)
    with _second_part(f"the policies were stored in revision {policies.revision}", "repeat the command"):
        return policies, await send_change(session, call, request)


@contextmanager
def _second_part(done: str, advice: str) -> Iterator[None]:
    try:
        yield
    except (Refused, Unavailable) as error:
        raise PartlyChanged(done, error, advice) from error
