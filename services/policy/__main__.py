"""The policy component: stores network policies, and resolves their selectors to identities.

It does that once for the whole cluster, so agents do not have to. It publishes the tables
``policies`` with the documents, and ``resolved`` with the policy map entries. All state is in etcd,
so any number of replicas can run, and each can be killed at any time.
"""

import time
from collections.abc import Iterable
from functools import partial
from ipaddress import ip_network
from typing import NoReturn

from cilia.bus import Bus
from cilia.contracts.gateway_denials import POLICY_GATEWAY_DENIALS
from cilia.contracts.host_policy import is_host_version
from cilia.contracts.ids import Identity
from cilia.contracts.keys import Keys
from cilia.contracts.policy_edits import POLICY_EDITS
from cilia.contracts.realisation import POLICY_KNOWN
from cilia.contracts.secrets import POLICY_SECRET_FETCH
from cilia.contracts.service_parts import POLICY_SERVICES
from cilia.contracts.shared_rules import SHARED_RULES
from cilia.contracts.shared_sets import is_shared_set
from cilia.contracts.tables import ONE_SHARD, POLICIES, RESOLVED, PolicyEntry, SubjectKey
from cilia.model.policy.engine.options import Options
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import run_service
from cilia.store.replica.editions import require_known_kinds
from cilia.store.replica.history import History
from cilia.store.replica.resources import Resources, open_resources
from cilia.store.replica.service import Replica
from cilia.store.replica.watches.server import WatchServer
from cilia.table.publisher import TablePublisher
from services.policy.changes.broken_files import BrokenFiles
from services.policy.changes.capacity import Admission, MapCapacities
from services.policy.changes.host_capacity import HostAdmission
from services.policy.changes.layer7 import admit_layer7
from services.policy.changes.prefix_reservation import PrefixReservation
from services.policy.changes.reading import PolicyReader
from services.policy.changes.sources import report_applied, sync_source
from services.policy.changes.store import Store
from services.policy.changes.warnings import check_dns_rules, check_tiers
from services.policy.config import Config
from services.policy.gateways.requests import GatewayDenials
from services.policy.history.restores import RestoreLog
from services.policy.hosts.cache import HostCache
from services.policy.inspection.change_waiter import ChangeWaiter
from services.policy.inspection.inspector import Inspector
from services.policy.inspection.views import make_views
from services.policy.realisation.ledger import RealisationLedger
from services.policy.realisation.metrics import NewestRevision, PropagationHistogram, register_metrics
from services.policy.realisation.waiter import RevisionWaiter, receive_acknowledgements
from services.policy.requests import Parse, Requests
from services.policy.resolution.confirming_nodes import ConfirmingNodeFinder
from services.policy.resolution.engine_lock import EngineLock
from services.policy.resolution.form import FormSwitch
from services.policy.resolution.identity_nodes import IdentityNodes
from services.policy.resolution.informer import PolicyInformer
from services.policy.resolution.layout import record_layout
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.pod_criteria import prepare_pods
from services.policy.resolution.resolver import EngineResolver
from services.policy.resolution.services import ResolvedServices
from services.policy.rollout.assembly import HostRollout
from services.policy.secrets.requests import SecretRequests
from services.policy.secrets.store import make_vault


async def run(config: Config) -> None:
    """Run the component until it receives a stop signal."""
    cache = ParseCache()
    barred = frozenset(map(ip_network, config.barred))
    options = Options(
        barred=barred,
        http_normalize_path=config.http_normalize_path,
        probes_pass=config.probes_pass,
        beside_cilium=config.beside_cilium,
        cluster=config.cluster,
        shared_secret_namespaces=frozenset(config.shared_secret_namespaces),
    )
    await run_replica(config, EngineResolver(cache, options), PolicyReader(cache, config.host_firewall).read)


async def run_replica(config: Config, resolver: EngineResolver, parse: Parse) -> None:
    """Assemble a replica around a policy engine and a parser, and run it until it is stopped."""
    async with open_resources("policy", config) as resources:
        bus, etcd, mirror = resources.bus, resources.etcd, resources.mirror
        informer, metrics = _make_informer(resources, config, resolver), Metrics()
        keys, ledger, progressed = informer.keys, informer.ledger, informer.progressed
        history, capacities = History(etcd, keys.policy_revisions), MapCapacities(bus)
        confirm, verify = mirror.confirm_complete, mirror.barrier.verify_witness
        waiter = RevisionWaiter(bus, ledger, informer.reach, confirm, verify, progressed)
        newest = _measure_propagation(resources, waiter, metrics)
        services, secrets = ResolvedServices(informer), SecretRequests(bus, informer, make_vault(resources))
        _register_metrics(metrics, informer)
        store = _make_store(bus, informer, capacities, services)
        hosts = HostRollout(resources, config, informer, _make_reservation(bus, informer))
        dns, layer7 = partial(check_dns_rules, informer), partial(admit_layer7, informer)
        checks = dns, layer7, secrets.check_policies, partial(check_tiers, informer)
        inspector, denials = Inspector(informer, waiter), GatewayDenials(bus, informer)
        changes = ChangeWaiter(informer, waiter, denials)
        requests = Requests(store, parse, history, changes.wait, informer.explain, informer.verdict_keys, *checks)
        files = BrokenFiles(etcd, keys, partial(sync_source, mirror.barrier, requests.sync), inspector.summary)
        calls = {**requests.calls, **secrets.calls, **inspector.calls, **files.calls, **hosts.calls}
        calls |= POLICY_SERVICES.handled_by(services.list_parts) | POLICY_EDITS.handled_by(informer.edits)
        finder = ConfirmingNodeFinder(informer, waiter.known, waiter.stragglers, denials.find_nodes)
        calls |= POLICY_KNOWN.handled_by(finder.list_or_wait) | POLICY_GATEWAY_DENIALS.handled_by(denials.fetch)
        form = FormSwitch(informer, config)
        await record_layout(etcd, keys, config, time.time())
        await Replica(
            resources=resources,
            unreadable=informer.unreadable,
            publishers=(informer.policies, informer.resolved, informer.hosts.table),
            calls=calls,
            loops={
                "informer": informer.run,
                "flat readers": form.serve_flat_readers,
                "acknowledgements": lambda: receive_acknowledgements(bus, ledger, capacities.learn, progressed),
                "unproven nodes": finder.poll_many_nodes,
                "inspection": inspector.read_ahead,
                "gateway denials": denials.run,
                "newest revision": newest.track_progress,
                "history": lambda: history.prune_while_leader(lambda: resources.election.leading),
            },
            leader_loops={
                "secrets": secrets.announce,
                "gateway secrets": secrets.check_for_gateways,
                "gateway notifications": denials.notify_agents,
                "gateway backends": denials.prune,
                "form": form.choose,
                "host versions": hosts.assigner.run,
                "vault": secrets.vault.run,
                "applied": partial(report_applied, informer, secrets.count_applied),
                "restores": RestoreLog(etcd, keys).run,
                "watches": WatchServer(resources, *make_views(bus, informer, inspector)).run,
            },
            ready=informer.ready,
            metrics=metrics,
            withheld=(POLICY_SECRET_FETCH, POLICY_KNOWN, POLICY_GATEWAY_DENIALS),
            warnings=lambda: (*secrets.warnings, *form.warnings, *hosts.warnings),
            can_share_rules=True,  # without it, a replica of 0.4 makes the cluster flat
        ).run()


def _make_informer(resources: Resources, config: Config, resolver: EngineResolver) -> PolicyInformer:
    nodes, turns = IdentityNodes(), EngineLock()
    return PolicyInformer(
        etcd=resources.etcd,
        keys=Keys(resources.config.cluster),
        mirror=resources.mirror,
        resolver=resolver,
        turns=turns,
        nodes=nodes,
        ledger=RealisationLedger(nodes),
        policies=TablePublisher(resources.bus, POLICIES),
        resolved=_publisher_of_resolved(resources.bus, resolver, turns, nodes),
        hosts=HostCache(Keys(config.cluster), resources.bus, is_enabled=config.host_firewall),
    )


def _make_reservation(bus: Bus, informer: PolicyInformer) -> PrefixReservation:
    return PrefixReservation(
        bus, informer.nodes, informer.named_prefixes, informer.reach, lambda: informer.mirror.barrier.is_recovering
    )


def _make_store(bus: Bus, informer: PolicyInformer, capacities: MapCapacities, services: ResolvedServices) -> Store:
    etcd, keys = informer.etcd, informer.keys
    prefixes, hosts = _make_reservation(bus, informer), HostAdmission(informer, capacities.for_nodes)
    admission = Admission(
        informer.resolver, informer.turns, informer.nodes, hosts.room_for_pods, check_hosts=hosts.check
    )
    kinds = partial(require_known_kinds, bus, informer.mirror.barrier, informer.stored)
    return Store(
        etcd,
        keys,
        admission,
        prefixes.reserve,
        informer.stored,
        services.prefixes_of,
        prefixes.reserve_node_identities,
        kinds,
        partial(prepare_pods, bus, informer),
    )


def _publisher_of_resolved(
    bus: Bus, resolver: EngineResolver, turns: EngineLock, nodes: IdentityNodes
) -> TablePublisher[SubjectKey, PolicyEntry]:
    def subscribers_of(shard: str) -> Iterable[str] | None:
        subject = Identity(int(shard))
        is_for_many = is_shared_set(subject) or subject == SHARED_RULES or is_host_version(subject)
        return None if is_for_many else nodes.counts.get(subject, ())

    return TablePublisher(bus, RESOLVED, computed=resolver.rows, turn=turns.lock, subscribers_of=subscribers_of)


def _measure_propagation(resources: Resources, waiter: RevisionWaiter, metrics: Metrics) -> NewestRevision:
    ledger = waiter.ledger
    propagation = PropagationHistogram(ledger.traceparent, lambda: resources.election.leading)
    newest = NewestRevision(lambda: ledger.newest, waiter.progress, waiter.progressed, propagation.record_samples)
    register_metrics(metrics, lambda: newest.progress, propagation)
    return newest


def _register_metrics(metrics: Metrics, informer: PolicyInformer) -> None:
    policies, resolved = informer.policies, informer.resolved
    metrics.gauges("cilium_policy", "policies stored", lambda: [({}, len(policies.changelog.rows.get(ONE_SHARD, {})))])
    metrics.gauge(
        "policy_subjects",
        "identities for which policy map entries are computed",
        lambda: len(informer.resolver.current().subjects),
    )
    metrics.gauge(
        "policy_resolved_revision",
        "latest etcd revision for which policy map entries are computed",
        lambda: resolved.changelog.sequence,
    )
    metrics.gauge(
        "policy_shared_form", "1 while rules for many pods are resolved only once", lambda: informer.is_shared
    )
    metrics.count("policy", informer.resolver.counters)


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("policy", Config, per_epoch(run))


if __name__ == "__main__":
    main()
