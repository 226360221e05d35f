/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Adoption of an external flow by the backend's node, from a note of the node where it arrived. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/lb/frontend.h"
#include "lib/lookup/locate.h"
#include "lib/nat/mapping.h"
#include "lib/nodeport/flow.h"
#include "lib/nodeport/frame.h"
#include "lib/nodeport/open.h"
#include "lib/nodeport/snat_client.h"
#include "lib/nodeport/table.h"
#include "lib/parse/fragment.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "maps/conntrack.h"
#include "maps/external.h"

/* Tell whether a packet is from another node to a pod here; under an overlay, by that one's tunnel.
 */
__noinline int is_from_node_to_pod(const struct packet *packet)
{
	struct ipcache_info sender;
	__be32 tunnel;

	if (!packet || packet->is_error || !is_local(&packet->destination))
		return false;
	tunnel = lookup_tunnel_node(&packet->source, &sender);
	if (!is_remote_node(sender.identity))
		return false;
	return is_native || (packet->tunnel && is_from_node(packet, tunnel));
}

/* Check that the fresh flow is of a client outside, and to a frontend, for which this node may
 * answer then; returns 0 or a verdict. Another node's port is looked up as ours. That the pod is a
 * backend is believed: the entry node may have heard so first, or the agent here be away. */
__noinline int check_direct_return(struct nodeport_context *np)
{
	struct ipcache_info known_as;
	int client;

	if (!np)
		return -DROP_CT_CREATE;
	client = client_identity(&np->fresh.outer.remote);
	if (client < 0 || !is_external_identity(client))
		return -DROP_INVALID_SOURCE;
	if (!find_external_frontend(&np->selection, &np->fresh.outer)) {
		lookup_tunnel_node(&np->fresh.outer.local, &known_as);
		node_address(is_ipv4(&np->key.local) ? 4 : 6, &np->selection.to.address);
		if (!is_remote_node(known_as.identity) || !find_frontend(&np->selection))
			return -DROP_NO_BACKEND;
	}
	np->fresh.service = np->selection.frontend.service;
	return 0;
}

/* Have policy asked again about the pod's flow with a packet's ends: it was another client's. */
__noinline int invalidate_flow(const struct packet *packet)
{
	struct ct_key key = {};
	struct ct_entry *entry;

	if (!packet)
		return 0;
	ct_key_of(packet, &key);
	entry = lookup_flow(packet, &key);
	if (entry) {
		entry->generation = bpf_get_prandom_u32();
		entry->stamp = bpf_get_prandom_u32();
	}
	return 0;
}

/* Enter the fresh flow, unless it is known; returns 0 or a verdict. Whose a port is, its node knows
 * best; but no client takes the place of a connection that it has by another frontend. */
__noinline int adopt_flow(const struct packet *packet, struct nodeport_context *np)
{
	const struct external_flow *known;
	int verdict;

	if (!np || !packet)
		return -DROP_CT_CREATE;
	known = flow_with_key(&np->fresh.inner);
	if (known && is_same_key(&known->outer, &np->fresh.outer) &&
	    !(is_syn(packet) && is_finishing(known)))
		return 0;
	if (packet->fragment == FRAGMENT_LATER)
		return -DROP_FRAGMENT_UNKNOWN;
	if (np->fresh.way == WAY_LOCAL) {
		if (known && priority_of(known) == PRIORITY_VERIFIED && !is_finishing(known))
			return -DROP_NAT_NO_PORT;
		verdict = check_direct_return(np);
		if (verdict)
			return verdict;
	}
	if (known)
		remove_external(known->number);
	if (np->fresh.way == WAY_REMOTE_SNAT)
		invalidate_flow(packet);
	else if ((known = flow_with_key(&np->fresh.outer)))
		remove_external(known->number);
	return insert_external(np);
}

/* Make a packet with a note one without, of a known flow; returns 0 or a verdict. A guest's
 * identity goes with it, so that the memory of a denial is of that client and not of its node. */
static __always_inline int accept_lb_option(struct __sk_buff *ctx, struct packet *packet,
					    struct nodeport_context *np)
{
	struct external_flow *flow;
	int way;

	if (!is_from_node_to_pod(packet))
		return -DROP_UNKNOWN_SENDER;
	flow = &np->fresh;
	__builtin_memset(flow, 0, sizeof(*flow));
	arriving_key_of(packet, &np->key);
	flow->outer = flow->inner = np->key;
	way = remove_lb_option(ctx, packet, &flow->outer);
	if (way == WAY_SNAT) {
		flow->way = WAY_REMOTE_SNAT;
		flow->tunnel = packet->tunnel;
		packet->identity = snat_client_identity(&flow->outer.remote);
		return adopt_flow(packet, np);
	}
	if (way != WAY_DSR)
		return -DROP_INVALID_EXTENSION;
	flow->way = WAY_LOCAL;
	flow->inner.remote = flow->outer.remote;
	track_fragment(ctx, packet);
	if (set_end(ctx, packet, true, &flow->inner.remote, packet->source_port))
		return -DROP_INVALID_PACKET;
	return adopt_flow(packet, np);
}
