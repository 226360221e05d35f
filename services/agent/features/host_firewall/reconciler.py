"""Runs the probation (:mod:`.probation`) against the kernel, the disk and the network."""

import asyncio
import logging
import time
from collections.abc import Callable, Set
from pathlib import Path
from socket import IPPROTO_TCP
from typing import Final

from msgspec.structs import replace

from cilia.abi import structs
from cilia.abi.enums import PolicyDirection
from cilia.contracts.host_policy import NO_VERSION, GuardedFlow, HostAssignment, HostState
from cilia.contracts.ids import Identity
from services.agent.base.address import parse_packed
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.host_hooks import OFF_FILE
from services.agent.features.host_firewall.connections import probe_servers, read_clients
from services.agent.features.host_firewall.fallback import Fallback
from services.agent.features.host_firewall.guards import BUS, ETCD, ISSUER, Server, guarded_flows, guarded_names
from services.agent.features.host_firewall.maps import FirewallMaps
from services.agent.features.host_firewall.probation import CutSession, Objection, Probation, Trial, find_objection
from services.agent.features.host_firewall.saved import Saved, write_saved
from services.agent.features.host_firewall.snapshot import SNAPSHOT_SUBJECT
from services.agent.features.host_firewall.surroundings import SurroundingsWatch
from services.agent.features.host_firewall.versions import Versions

log = logging.getLogger(__name__)

ON_SNAPSHOT: Final = "the node enforces its snapshot of the confirmed policy, without rules that allow pods by label"
LOST: Final = "the confirmed host policy is lost and has no usable snapshot, so the node is open outside probations"
_UNPROBED: Final = (ETCD, ISSUER)
"""These servers run beside NATS, so its probe stands for them."""


class FirewallReconciler:
    """Brings the node towards its assignment, one :meth:`step` at a time.

    Args:
        own: Returns the node's addresses.

    Attributes:
        obstacle: Why a version that is due is not enforced yet.
    """

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        *,
        versions: Versions,
        around: SurroundingsWatch,
        saved: Saved,
        own: Callable[[], Set[int]],
    ) -> None:
        self._config, self._kernel, self._versions, self._around, self._own = config, kernel, versions, around, own
        self._saved = saved
        self._maps = FirewallMaps(
            kernel.objects, lambda: around.current.api_servers, lambda: guarded_names(around.current)
        )
        self._guards = around.current, guarded_flows(config, around.current)
        self.off_file = Path(config.state_directory) / OFF_FILE
        self.obstacle = self.disk_error = ""
        self.fallback = Fallback(versions, self._maps, saved.snapshot)
        self._state = found = self._maps.read_state()
        if found and found.confirmed_subject == SNAPSHOT_SUBJECT:
            self.fallback.adopt()
        in_kernel = (self._version_of(found.confirmed_subject), Identity(found.trial_subject)) if found else None
        self.probation = saved.probation.resume(in_kernel, time.monotonic())
        self._hold(None)  # before the policy reconciler frees the slots that it takes to be unused

    def close(self) -> None:
        """Close the maps. The firewall stays in force."""
        self._maps.close()

    @property
    def guards(self) -> tuple[GuardedFlow, ...]:
        """The node's guarded flows."""
        if self._guards[0] != self._around.current:
            self._guards = self._around.current, guarded_flows(self._config, self._around.current)
        return self._guards[1]

    def enforced(self) -> Identity:
        """Return the version that decides the node's traffic now."""
        return self._version_of(self._enforced_subject())

    @property
    def is_on_snapshot(self) -> bool:
        """Whether the snapshot decides the node's traffic now."""
        return self._enforced_subject() == SNAPSHOT_SUBJECT

    def _enforced_subject(self) -> int:
        if (state := self._state) is None:
            return NO_VERSION
        return state.trial_subject if time.monotonic_ns() < state.deadline_ns else state.confirmed_subject

    def _version_of(self, subject: int) -> Identity:
        return self.fallback.version if subject == SNAPSHOT_SUBJECT else Identity(subject)

    def _subject_of(self, confirmed: Identity) -> Identity:
        return SNAPSHOT_SUBJECT if confirmed and confirmed == self.fallback.version else confirmed

    @property
    def is_handover_due(self) -> bool:
        """Whether the snapshot stands in for a version that has arrived."""
        return self._versions.is_delivered(self.fallback.version)

    @property
    def loss(self) -> str:
        """Says that the node has lost its confirmed version, until it confirms another."""
        return LOST if self.probation.is_lost else ""

    def describe(self, assignment: HostAssignment | None) -> tuple[HostState, str]:
        """Return the node's progress with an assignment, and the reason."""
        if self.off_file.exists():
            return HostState.SUSPENDED, f"{self.off_file} exists"
        state, reason = (HostState.PENDING, self.obstacle) if self.obstacle else self.probation.describe(assignment)
        if self.fallback.version and state is HostState.CONFIRMED:
            state = HostState.PENDING
        return state, "; ".join(filter(None, (reason, self.loss, ON_SNAPSHOT if self.fallback.version else "")))

    def write_guards(self) -> bool:
        """Write the guards if the node has a version. Return True if the kernel had others."""
        return self._maps.write_guards(self.guards if self._state else ())

    def repair(self) -> list[str]:
        """Undo external changes of the maps, and describe them."""
        if self.off_file.exists():
            return []
        faults = ["the guarded flows were changed"] if self.write_guards() else []
        return faults + ["the enforced version was changed"] * self._maps.write_state(self._state)

    async def step(self, read_assignment: Callable[[], HostAssignment | None]) -> None:
        """Make all progress that is possible now.

        Raises:
            DatapathError, OSError: The kernel refused. The next step tries again.
        """
        is_off = self.off_file.exists()
        assignment = None if is_off else read_assignment()
        self.probation = Probation() if is_off else self.probation.follow(assignment, time.monotonic())
        self._hold(assignment)
        self.obstacle = await self._restore_confirmed()
        if self.obstacle:
            return
        await self._commit(self.probation)
        if assignment and self.probation.is_due(assignment, time.monotonic()):
            self.obstacle = await self._prepare(assignment.wanted)
            if not self.obstacle:
                await self._begin(assignment)
        if assignment and (trial := self.probation.trial) and trial.is_for(assignment):
            cut = await self._find_cut_session(trial.version)
            objection = find_objection(assignment, cut) or await self._probe(trial)
            judged = self.probation.judge(read_assignment(), time.monotonic(), objection)
            if judged.confirmed == trial.version:
                self._write(judged)  # the deadline must not pass meanwhile
                await self.fallback.take(trial.version)  # a boot needs it as soon as the version is saved
            await self._commit(judged)
        self._hold(assignment)
        await self._update_fallback()
        if not (self._state or self.obstacle):
            await self._kernel.set_host_hooks(is_wanted=False)

    async def _update_fallback(self) -> None:
        if await self.fallback.unload():
            self.write_guards()
        if not self.probation.trial:
            await self.fallback.refresh(self.probation.confirmed)
        await self._save(self.probation)

    def _hold(self, assignment: HostAssignment | None) -> None:
        in_kernel = (self._state.confirmed_subject, self._state.trial_subject) if self._state else ()
        wanted = assignment.wanted if assignment else NO_VERSION
        self._versions.hold([*map(self._version_of, in_kernel), self.probation.confirmed, wanted])

    async def _restore_confirmed(self) -> str:
        """Load the confirmed version if the kernel lacks it. Return why it cannot be used yet."""
        confirmed = self.probation.confirmed
        if not confirmed:
            return ""
        if confirmed == self.fallback.version:
            if self.is_handover_due and not await self._versions.why_unready(confirmed):
                self.fallback.version = NO_VERSION
            return ""
        is_loaded = bool(self._state and self._versions.slot(confirmed))
        if (snapshot := self.fallback.snapshot_of(confirmed)) and (not is_loaded or self._versions.is_gone(confirmed)):
            await self._kernel.set_host_hooks(is_wanted=True)
            is_loaded |= await self.fallback.load(snapshot)
        if is_loaded:
            return ""
        self._write(Probation())
        if not self._versions.is_lost(confirmed):
            return await self._prepare(confirmed)
        self._give_up_confirmed()
        return ""

    def _give_up_confirmed(self) -> None:
        """Open the node. The entries could lock users out, and so could a denial of everything."""
        log.error("%s", LOST, extra={"version": self.probation.confirmed})
        self.probation = replace(self.probation, confirmed=NO_VERSION, is_lost=True)

    async def _prepare(self, version: Identity) -> str:
        """Attach the programs once a version and the guards are ready. Return what is missing."""
        if missing := await self._versions.why_unready(version) or self._around.why_incomplete():
            return missing
        await self._kernel.set_host_hooks(is_wanted=True)
        return self._kernel.host_hooks.error

    async def _begin(self, assignment: HostAssignment) -> None:
        errors = await probe_servers(each for each in self._servers() if each.name != BUS)
        servers = (BUS, *(name for name, error in errors.items() if not error))
        if self._versions.is_gone(self.probation.confirmed):  # its identities may mean other peers now
            await self._restore_confirmed()
            if not self.fallback.version:
                self._give_up_confirmed()
        cut = await self._find_cut_session(assignment.wanted)
        await self._commit(self.probation.begin(assignment, time.monotonic(), cut_session=cut, servers=servers))

    def _servers(self) -> list[Server]:
        around = self._around.current
        return [each for each in (*around.servers, *around.api_servers) if each.name not in _UNPROBED]

    async def _probe(self, trial: Trial) -> Objection | None:
        errors = await probe_servers(each for each in self._servers() if each.name in trial.servers)
        failures = (f"a new connection to {name} failed: {error}" for name, error in errors.items() if error)
        return next(map(Objection, failures), None)

    async def _find_cut_session(self, version: Identity) -> CutSession | None:
        """Return an SSH session that a version denies, and the confirmed one allows.

        Such a session is older than the trial, because the trial would not have let it open.
        """
        slots = self._versions.slot(self._subject_of(self.probation.confirmed)), self._versions.slot(version)
        sessions = await self._kernel.readers.run(read_clients, self._config.host_ssh_ports, self._own())
        # It runs in this thread, because it shares scratch memory with the agent's DNS programs.
        with await self._kernel.links.run(self._kernel.host_hooks.open_verdict_program) as program:
            self._maps.write_guards(self.guards)  # an open node has none
            for each, has_logged_in in sorted(sessions, key=lambda session: not session[1]):
                ends = parse_packed(each.remote_address), parse_packed(each.local_address)
                query = structs.HostQuery(
                    *ends, each.remote_port, each.local_port, 0, IPPROTO_TCP, PolicyDirection.INGRESS
                )
                was_denied, is_denied = (program.test_run(query._replace(slot=slot).pack()).retval for slot in slots)
                if is_denied and not was_denied:
                    return CutSession(each.remote_address, has_logged_in)
        return None

    async def _commit(self, probation: Probation) -> None:
        """Enforce a state and save it. A trial is saved first, so that a crash cannot hide it."""
        if probation.trial:
            await self._save(probation)
        self._write(probation)
        self.probation = probation
        await self._save(probation)

    def _write(self, probation: Probation) -> None:
        confirmed, trial, slot = self._subject_of(probation.confirmed), probation.trial, self._versions.slot
        version, deadline_ns = (trial.version, int(trial.deadline * 1e9)) if trial else (NO_VERSION, 0)
        state = None
        if confirmed or trial:
            self._maps.write_guards(self.guards)
            state = structs.HostState(deadline_ns, confirmed, version, slot(confirmed), slot(version))
        self._maps.write_state(state)
        self._state = state
        if confirmed != SNAPSHOT_SUBJECT:
            self.fallback.version = NO_VERSION
        if state is None:
            self._maps.write_guards(())

    async def _save(self, probation: Probation) -> None:
        saved = Saved(probation, self._around.current, self.fallback.snapshot_of(probation.confirmed))
        if saved == self._saved or probation == self._saved.probation == Probation():
            return
        try:
            await asyncio.to_thread(write_saved, self._config, saved)
            self._saved, self.disk_error = saved, ""
        except OSError as error:
            self.disk_error = f"failed to save the state of the host firewall, will retry: {error}"
