/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The two conntrack entries of a flow from a pod to a service. Each has the other's tuple in
 * `twin`.
 *
 * The backend entry (client, backend) is the flow's real entry, with its verdict and TCP state. The
 * service entry (client, frontend) has the backend and a copy of the client's side. For one second
 * from `started`, the client's packets need only the service entry. Either entry may be missing, or
 * may belong to another flow by now. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/ct/quota.h"
#include "lib/lb/backend.h"
#include "lib/lb/frontend.h"
#include "lib/lb/redirect.h"
#include "lib/table/search.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/service.h"

/* Role bits that both entries of a pair have. */
#define CT_SHARED_ROLES (CT_MOVED | CT_HAIRPIN | CT_DISPLACED)

/* Build the key between a client and the server of a tuple; returns the client's side. */
static __always_inline __u32 pair_key(struct ct_key *key, const struct address *client,
				      const struct ct_twin *tuple, __u32 protocol)
{
	return ct_key_between(key, client, &tuple->address, tuple->client_port, tuple->port,
			      protocol);
}

/* Return true if `entry` exists, has `role`, and is paired with the entry of `tuple`. */
static __always_inline bool is_paired_with(const struct ct_entry *entry, __u32 role,
					   const struct ct_twin *tuple)
{
	return entry && entry->role & role && entry->twin.port == tuple->port &&
	       entry->twin.client_port == tuple->client_port &&
	       is_same_address(&entry->twin.address, &tuple->address);
}

/* Return the destination of a client's packet as a tuple. */
static __always_inline struct ct_twin destination_tuple(const struct packet *packet)
{
	return (struct ct_twin){packet->destination, packet->destination_port, packet->source_port};
}

/* Return the tuple of the service entry of a translated packet. */
static __always_inline struct ct_twin frontend_tuple(const struct packet *packet)
{
	return (struct ct_twin){packet->frontend, packet->frontend_port, packet->client_port};
}

/* Return the tuple of the backend entry of a translated packet. */
static __always_inline struct ct_twin backend_tuple(const struct packet *packet)
{
	if (packet->translation & CT_BACKEND)
		return (struct ct_twin){packet->source, packet->source_port,
					packet->destination_port};
	return destination_tuple(packet);
}

/* Return true if a service entry is fresh: it was updated from its backend entry less than a second
 * ago, so packets need no lookup of the backend entry. */
static __always_inline bool is_service_entry_fresh(const struct ct_entry *service, __u32 now)
{
	return now - service->started < ticks_per_second;
}

/* Copy the client's counters from a service entry to its backend entry, and mark the service entry
 * as no longer fresh. */
static __always_inline void merge_counters(struct ct_entry *service, struct ct_entry *backend)
{
	const struct ct_side *latest = side_of(service, service->initiator);
	struct ct_side *side = side_of(backend, backend->initiator);

	service->started = coarse_now() - ticks_per_second;
	if (latest->packets <= side->packets)
		return;
	side->packets = latest->packets;
	side->bytes = latest->bytes;
	side->acknowledged = latest->acknowledged;
	side->tcp_flags |= latest->tcp_flags;
}

/* Return the service entry of a backend's reply, or NULL. Its key is written to `key`. */
static __always_inline struct ct_entry *service_entry_of_reply(const struct packet *packet,
							       struct ct_key *key)
{
	struct ct_twin tuple = frontend_tuple(packet);
	struct ct_entry *service;

	pair_key(key, &packet->destination, &tuple,
		 packet->protocol | (packet->translation & CT_DISPLACED));
	service = lookup_flow(packet, key);
	tuple = backend_tuple(packet);
	return is_paired_with(service, CT_SERVICE, &tuple) ? service : NULL;
}

/* Bring a backend entry up to date with its service entry, on a FIN or RST of the backend. */
__noinline int merge_service_entry(const struct packet *packet, struct ct_entry *backend)
{
	struct ct_entry *service;
	struct ct_key key = {};

	if (!packet || !backend)
		return 0;
	service = service_entry_of_reply(packet, &key);
	if (service)
		merge_counters(service, backend);
	return 0;
}

/* Delete the service entry of a backend's reply. */
__noinline int delete_service_entry(const struct packet *packet)
{
	struct ct_key key = {};

	return packet ? delete_flow(packet, &key, service_entry_of_reply(packet, &key)) : 0;
}

/* Subtract a closed flow from its backend's load. If two CPUs both do so, the agent's next sweep
 * corrects the count. */
__noinline int release_load(const struct packet *packet, struct ct_entry *entry)
{
	struct backend backend;
	struct ct_twin tuple;

	if (!packet || !entry)
		return 0;
	tuple = backend_tuple(packet);
	backend = (struct backend){entry->service, tuple.address, tuple.port, packet->protocol, 0};
	entry->role &= ~CT_LOADED;
	add_load(&backend, -1);
	return 0;
}

/* Return true if a pod's direct flow goes to an address that has become a frontend since, and the
 * flow is not an established TCP connection. Such a flow loses nothing if it starts again. */
__noinline bool has_missed_frontend(const struct packet *packet, const struct ct_entry *entry,
				    __u32 from)
{
	struct lb_selection selection = {};

	if (!packet || !entry ||
	    !(entry->initiator ? entry->policy_slot[1] : entry->policy_slot[0]) ||
	    entry->side[0].tcp_flags & entry->side[1].tcp_flags & TCP_ACK)
		return false;
	if (entry->initiator == from)
		selection.to = (struct frontend_key){packet->destination, packet->destination_port,
						     packet->protocol, false};
	else
		selection.to = (struct frontend_key){packet->source, packet->source_port,
						     packet->protocol, false};
	if (!find_frontend(&selection))
		return false;
	/* A redirected address has a real server, whose replies must still arrive. */
	selection.client = packet->source;
	return !(selection.frontend.flags & FRONTEND_ONLY_REDIRECT) ||
	       (entry->initiator == from && takes_new_flows(&selection));
}
