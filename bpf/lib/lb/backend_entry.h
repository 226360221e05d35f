/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Search for the backend entry of a flow from a pod to a service: the flow's own entry, or a key
 * that no other flow has. Each function writes the key that it tried last to `backend`. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/lb/backend.h"
#include "lib/lb/context.h"
#include "lib/lb/frontend.h"
#include "lib/lb/pair.h"
#include "lib/lookup/locate.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "lib/table/slots.h"
#include "maps/address.h"
#include "maps/conntrack.h"

#define PORT_TRIES     16
#define LOCAL_PORTS    32768 /* first port of Linux's default ephemeral range */
#define SPARE_PORTS    61000 /* first port above that range */
#define SLOTS_SEARCHED 64

/* Whether a conntrack key is in use, and by which flow. */
enum key_use {
	KEY_FREE,
	KEY_CLOSED, /* by a closed connection, and the packet is a SYN */
	KEY_OWN,    /* by the packet's flow */
	KEY_TAKEN,  /* by another flow */
};

/* Look up the backend entry for the selected backend and `lb->client_port`. */
__noinline enum key_use probe_backend_key(const struct packet *packet, const struct lb_context *lb,
					  struct ct_lookup *backend)
{
	const struct ct_entry *entry;
	const struct address *client;
	struct ct_twin tuple;

	if (!packet || !lb || !backend)
		return KEY_TAKEN;
	client = is_hairpin(&lb->selection) ? gateway_for(packet->family) : &packet->source;
	if (!client)
		return KEY_TAKEN;
	tuple = selected_tuple(lb);
	backend->from = pair_key(&backend->key, client, &tuple, packet->protocol);
	if (lb->is_new_backend)
		prefetch_free_slot(packet->family, true); /* for the service entry */
	entry = packet->family == 6 ? lookup_in(6, &backend->key) : lookup_in(4, &backend->key);
	if (!entry)
		return KEY_FREE;
	if (is_syn(packet) && is_closed(entry))
		return KEY_CLOSED;
	tuple = destination_tuple(packet);
	return is_paired_with(entry, CT_BACKEND, &tuple) && entry->initiator == backend->from
		   ? KEY_OWN
		   : KEY_TAKEN;
}

/* Try the client port with number `attempt`. The first is the client's own port, unless that gives
 * the key of the service entry, or a hairpin key that the host could need. The others are derived
 * from the flow, so a later search for the same flow tries the same ports. */
__noinline enum key_use probe_client_port(const struct packet *packet, struct lb_context *lb,
					  struct ct_lookup *backend, __u32 attempt)
{
	__u32 hash, first = attempt < PORT_TRIES / 2 ? SPARE_PORTS : LOCAL_PORTS;
	const struct lb_selection *selection;

	if (!packet || !lb)
		return KEY_TAKEN;
	selection = &lb->selection;
	lb->client_port = packet->source_port;
	if (attempt || is_hairpin(selection) ||
	    (selection->backend.port == selection->to.port &&
	     is_same_address(&selection->backend.address, &selection->to.address))) {
		hash = (tag_of(packet->family, &lb->service.key) + attempt) * TAG_PRIME_1 >> 32;
		lb->client_port = bpf_htons(first + hash % (0x10000 - first));
		if (lb->client_port == packet->source_port)
			return KEY_TAKEN;
	}
	return probe_backend_key(packet, lb, backend);
}

/* Find a client port towards the selected backend that no other flow uses. */
static __always_inline enum key_use
find_client_port(const struct packet *packet, struct lb_context *lb, struct ct_lookup *backend)
{
	enum key_use use = KEY_TAKEN;

#pragma nounroll
	for (__u32 attempt = 0; attempt < PORT_TRIES && use == KEY_TAKEN; attempt++)
		use = probe_client_port(packet, lb, backend, attempt);
	return use;
}

/* Find the backend of a connection that has lost its service entry, among the frontend's first
 * SLOTS_SEARCHED backends; returns true and selects it if the backend entry still exists. */
__noinline bool recover_backend(const struct packet *packet, struct lb_context *lb,
				struct ct_lookup *backend)
{
	if (!lb)
		return false;
#pragma nounroll
	for (__u32 i = 0; i < SLOTS_SEARCHED && i < lb->selection.frontend.count; i++)
		if (take_slot(&lb->selection, i) &&
		    probe_client_port(packet, lb, backend, 0) == KEY_OWN)
			return true;
	return false;
}
