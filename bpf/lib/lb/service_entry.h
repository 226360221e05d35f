/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookup of the service entry of a pod's packet, and its update after the packet was forwarded. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/ct/proxied.h"
#include "lib/ct/quota.h"
#include "lib/lb/backend.h"
#include "lib/lb/context.h"
#include "lib/lb/frontend.h"
#include "lib/lb/pair.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "maps/conntrack.h"
#include "maps/service.h"

/* Return true if a packet can be the first of a flow to a service. */
static __always_inline bool may_open_flow(const struct packet *packet)
{
	return packet->protocol != IPPROTO_TCP ? !packet->is_error : is_syn(packet);
}

/* Look up the displaced service entry of a direct flow whose key was taken: by a backend entry, or
 * because a pod and Envoy chose the same port. Replies have the same key, and get NULL. */
static __always_inline struct ct_entry *lookup_displaced(const struct packet *packet,
							 struct lb_context *lb)
{
	struct ct_twin tuple = destination_tuple(packet);
	struct ct_entry *entry;

	pair_key(&lb->service.key, &packet->source, &tuple, packet->protocol | CT_DISPLACED);
	entry = lookup_flow(packet, &lb->service.key);
	return entry && entry->initiator == lb->service.from ? entry : NULL;
}

/* Load the backend from the service entry of a packet with the key `lookup`, if it has one. Returns
 * false if the packet belongs to another kind of flow. `ifindex` is the device that it arrived on.
 */
__noinline bool load_service_entry(const struct packet *packet, const struct ct_lookup *lookup,
				   struct lb_context *lb, __u32 ifindex)
{
	struct ct_entry *entry;
	__u32 tag;

	if (!packet || !lookup || !lb)
		return false;
	entry = packet->is_known ? lookup_flow(packet, &lookup->key) : NULL;
	if (!entry) {
		if (may_open_flow(packet))
			return true;
		entry = lookup_displaced(packet, lb);
		if (entry)
			lb->displaced = CT_DISPLACED;
		else
			lb->service.key = lookup->key;
	} else if (is_reopening(entry, packet, lookup->from)) {
		entry = NULL;
	} else if (entry->initiator != lookup->from ||
		   (!entry->role && is_proxy_side(initiator_of(entry)) == packet->is_from_envoy)) {
		return false;
	} else if (!(entry->role & CT_SERVICE)) {
		/* Keep the backend entry alive: it is the only way to the displaced entry. */
		if (packet->protocol != IPPROTO_TCP &&
		    side_of(entry, lookup->from)->source_ifindex == ifindex)
			entry->last_seen = coarse_now();
		lb->displaced = CT_DISPLACED;
		entry = lookup_displaced(packet, lb);
	}
	if (!entry)
		return lb->displaced ? may_open_flow(packet) : !packet->is_error;
	tag = tag_of(packet->family, &lb->service.key);
	lb->selection.backend.address = entry->twin.address;
	lb->selection.backend.port = entry->twin.port;
	lb->client_port = entry->twin.client_port;
	lb->is_valid = is_stamp_valid(entry->stamp, lookup->change_counter, tag);
	memory_barrier(); /* the tag is checked last, in case the slot was reused meanwhile */
	lb->has_service_entry = entry->generation == tag;
	return lb->has_service_entry;
}

/* Return true if a service entry forwards the client's packets as its backend entry does. */
static __always_inline bool forwards_like(struct ct_entry *service, struct ct_entry *backend)
{
	const struct ct_side *one = side_of(service, service->initiator),
			     *other = side_of(backend, backend->initiator);

	return one->source_ifindex == other->source_ifindex &&
	       is_same_next_hop(next_hop_of(one), next_hop_of(other)) &&
	       identity_of(service, service->initiator) == identity_of(backend, backend->initiator);
}

/* Update a service entry from its backend entry. It then forwards packets on its own for a second,
 * unless the flow is inspected as DNS, is opening or is closing. No address or next hop is written,
 * because the slot may belong to another flow by now (see tag_of). */
static __always_inline void copy_client_side(struct ct_entry *service, struct ct_entry *backend,
					     bool is_opening)
{
	const struct ct_side *latest = side_of(backend, backend->initiator);
	struct ct_side *side = side_of(service, service->initiator);
	__u32 now = coarse_now();

	side->packets = latest->packets;
	side->bytes = latest->bytes;
	side->traced = latest->traced;
	side->tcp_flags = latest->tcp_flags;
	side->acknowledged = latest->acknowledged;
	service->last_seen = now;
	service->started = is_opening || backend->state & (CT_CARE | CT_DNS) || is_closed(backend)
			       ? now - ticks_per_second
			       : now;
}

static __always_inline void refresh_service_entry(const struct packet *packet,
						  struct ct_entry *service,
						  struct ct_entry *backend, __u32 stamp)
{
	copy_client_side(service, backend,
			 packet->protocol == IPPROTO_TCP &&
			     !(initiator_of(backend)->tcp_flags & TCP_ACK));
	service->stamp = stamp;
}

/* Build the service entry of a backend entry. `from` is the client's side in the new entry. */
static __always_inline void fill_service_entry(const struct packet *packet,
					       struct ct_entry *service, struct ct_entry *backend,
					       __u32 from)
{
	__u32 client = identity_of(backend, backend->initiator),
	      server = identity_of(backend, !backend->initiator);

	__builtin_memset(service, 0, sizeof(*service));
	service->role = packet->translation;
	service->twin = backend_tuple(packet);
	service->initiator = from;
	service->identity[0] = from ? server : client;
	service->identity[1] = from ? client : server;
	*side_of(service, from) = *side_of(backend, backend->initiator);
	copy_quota_owner(service, backend);
}

/* Record the affinity and the load of a selection, now that policy has allowed its flow. */
__noinline int commit_selection(const struct lb_selection *selection, struct ct_entry *backend)
{
	if (!selection || !backend)
		return 0;
	if (selection->frontend.affinity_seconds)
		confirm_affinity(selection);
	if (!(selection->frontend.flags & FRONTEND_LEAST_LOADED) || backend->role & CT_LOADED ||
	    is_closed(backend))
		return 0;
	backend->service = selection->backend.service;
	backend->role |= CT_LOADED;
	add_load(&selection->backend, 1);
	return 0;
}

/* Create, refresh or delete the service entry of a forwarded packet, so that it matches the backend
 * entry with the key `backend_key`. `fresh` is working memory.
 *
 * If two CPUs handle first packets of one flow, the earlier service entry stays. The other CPU's
 * backend entry still translates the reply to its packet. */
static __always_inline void update_service_entry(const struct packet *packet,
						 const struct lb_context *lb,
						 const struct ct_key *backend_key,
						 struct ct_entry *fresh)
{
	const struct ct_key *key = &lb->service.key;
	struct ct_entry *service = lb->has_service_entry ? lookup_flow(packet, key) : NULL;
	struct ct_entry *backend = lookup_flow(packet, backend_key);
	__u32 generation = backend ? *(volatile __u32 *)&backend->generation : 0;
	struct ct_twin tuple = frontend_tuple(packet);
	__u32 tag = tag_of(packet->family, key);

	cpu_barrier(); /* `generation` is read before the members that it validates */
	if (!is_paired_with(backend, CT_BACKEND, &tuple)) {
		delete_flow(packet, key, service);
		return;
	}
	if (lb->is_new_backend && (lb->selection.frontend.affinity_seconds ||
				   lb->selection.frontend.flags & FRONTEND_LEAST_LOADED))
		commit_selection(&lb->selection, backend);
	tuple = backend_tuple(packet);
	if (is_paired_with(service, CT_SERVICE, &tuple) && forwards_like(service, backend)) {
		refresh_service_entry(packet, service, backend,
				      make_stamp(lb->service.change_counter, tag));
		return;
	}
	fill_service_entry(packet, fresh, backend, lb->service.from);
	refresh_service_entry(packet, fresh, backend, make_stamp(lb->service.change_counter, tag));
	fresh->generation = tag;
	memory_barrier();
	/* If the backend entry was replaced meanwhile, the copy must not forward any packet. */
	if (backend->generation != generation)
		fresh->started -= ticks_per_second;
	if (!service) {
		insert_flow(packet, key, fresh, false);
		return;
	}
	copy_quota_owner(fresh, service);
	replace_flow(packet, key, fresh);
}
