"""A small delta ADS server, so that the resources are tested without the supervisor."""

import itertools
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc

from cilia.envoy.xds.messages import DeltaDiscoveryRequest, DeltaDiscoveryResponse, pack
from cilia.envoy.xds.session import CLUSTER, LISTENER, ROUTES, SECRET

TYPES = (SECRET, CLUSTER, LISTENER, ROUTES)


class Xds:
    def __init__(self, path):
        self.rejections = []
        self._resources = {}
        self._settled = None
        self._events = queue.SimpleQueue()
        self._nonces = itertools.count()
        self._server = grpc.server(ThreadPoolExecutor(2))
        codecs = DeltaDiscoveryRequest.FromString, DeltaDiscoveryResponse.SerializeToString
        methods = {"DeltaAggregatedResources": grpc.stream_stream_rpc_method_handler(self._stream, *codecs)}
        service = grpc.method_handlers_generic_handler("envoy.service.discovery.v3.AggregatedDiscoveryService", methods)
        self._server.add_generic_rpc_handlers([service])
        self._server.add_insecure_port(f"unix:{path}")
        self._server.start()

    def stop(self):
        self._server.stop(0).wait()

    def serve(self, resources):
        self._resources = resources
        self._events.put(None)

    def is_settled(self):
        return self._settled is self._resources

    def _stream(self, requests, context):
        events = self._events = queue.SimpleQueue()
        threading.Thread(target=_read, args=(requests, events), daemon=True).start()
        subscribed, sent, pending = {}, {kind: {} for kind in TYPES}, set()
        for request in iter(events.get, "end"):
            resources = self._resources
            if request:
                names = subscribed.setdefault(request.type_url, set())
                names.difference_update(request.resource_names_unsubscribe)
                names.update(request.resource_names_subscribe)
                for name in request.resource_names_subscribe:
                    sent[request.type_url].pop(name, None)
                pending.discard(request.response_nonce)
                self.rejections += filter(None, [request.error_detail.message])
            for kind in filter(subscribed.__contains__, TYPES):
                is_wildcard = kind in (CLUSTER, LISTENER)
                wanted = {
                    name: each for name, each in resources[kind].items() if is_wildcard or name in subscribed[kind]
                }
                if wanted != sent[kind]:
                    response = _delta(kind, sent[kind], wanted, str(next(self._nonces)))
                    sent[kind] = wanted
                    pending.add(response.nonce)
                    yield response
            self._settled = resources if not pending and sent[ROUTES] == resources[ROUTES] else None


def _read(requests, events):
    with suppress(grpc.RpcError):
        for request in requests:
            events.put(request)
    events.put("end")


def _delta(kind, old, new, nonce):
    changed = [
        {"name": name, "version": nonce, "resource": pack(kind, each)}
        for name, each in new.items()
        if old.get(name) != each
    ]
    removed = old.keys() - new.keys()
    return DeltaDiscoveryResponse(type_url=kind, nonce=nonce, resources=changed, removed_resources=removed)
