/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Adoption of an external flow by the backend's node, from the LB option that the entry node
 * added. */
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
#include "lib/ct/quota.h"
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

/* Return true if a packet goes from another node's address to a local pod. If that node is behind
 * the tunnel, the packet must also have arrived through it. */
__noinline int is_from_node_to_pod(const struct packet *packet)
{
	struct ipcache_info sender;
	__be32 tunnel;

	if (!packet || packet->is_error || !is_local(&packet->destination))
		return false;
	tunnel = lookup_tunnel_node(&packet->source, &sender);
	if (!is_remote_node(sender.identity))
		return false;
	return packet->tunnel ? is_from_node(packet, tunnel)
			      : is_switching_path() || !is_behind_tunnel(tunnel);
}

/* Check that this node may reply directly to the client of `np->fresh` (DSR); returns 0 or a
 * verdict. The client must be outside the cluster, and the frontend must be known here. A NodePort
 * on another node's address is looked up with this node's address.
 *
 * The pod is not checked against the frontend's backends. The entry node may have learned of the
 * backend first, or the local agent may be down. */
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

/* Invalidate the conntrack entry with a packet's tuple, so that policy is evaluated again. The
 * entry's verdict was for another client. */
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

/* Return true if a packet of a node shows that one of its sockets uses the packet's tuple. */
static __always_inline bool claims_tuple(const struct packet *packet)
{
	return !packet->is_error && !(packet->tcp_flags & TCP_RST);
}

/* Forget the client that a node has relayed with the tuple of a packet, which that node itself has
 * sent through the tunnel. The replies would otherwise go to that client. */
__noinline int forget_snat_client(const struct packet *packet)
{
	const struct external_flow *flow;
	struct ct_key tuple = {};
	struct ct_entry *entry;
	struct nat_key key;

	if (!packet || !has_external_flows() || !has_ports(packet->protocol) ||
	    !claims_tuple(packet) || is_switching_path())
		return 0;
	arriving_key_of(packet, &key);
	flow = lookup_external(&key);
	if (!flow || flow->way != WAY_REMOTE_SNAT || !is_from_node(packet, flow->tunnel))
		return 0;
	remove_external(flow->number);
	ct_key_of(packet, &tuple);
	entry = lookup_flow(packet, &tuple);
	return entry ? delete_flow(packet, &tuple, entry) : 0;
}

/* Take an outer key from the flow that has it. An open connection keeps its flow and its inner key,
 * because a stray SYN may have gone to another local backend (lib/nodeport/replaced.h). */
__noinline int release_outer_key(const struct nat_key *outer)
{
	const struct external_flow *flow;
	struct nat_key key;

	if (!outer)
		return 0;
	flow = flow_with_key(outer);
	if (!flow)
		return 0;
	if (flow->way != WAY_LOCAL || priority_of(flow) != PRIORITY_VERIFIED ||
	    has_begun_teardown(flow))
		return remove_external(flow->number);
	key = *outer;
	return bpf_map_delete_elem(&cilia_external_keys, &key);
}

/* Insert `np->fresh`, unless the flow is already known; returns 0 or a verdict.
 *
 * The new flow replaces another flow with the same inner key, because the entry node decides which
 * client has each of its ports. The exception is DSR: a client cannot replace a verified, open
 * connection that it has to the same backend through another frontend. */
__noinline int adopt_flow(const struct packet *packet, struct nodeport_context *np)
{
	const struct external_flow *known;
	int verdict;

	if (!np || !packet)
		return -DROP_CT_CREATE;
	known = flow_with_key(&np->fresh.inner);
	if (known && is_same_key(&known->outer, &np->fresh.outer) &&
	    !known->tunnel == !np->fresh.tunnel && !(is_syn(packet) && has_begun_teardown(known)))
		return 0;
	if (packet->fragment == FRAGMENT_LATER)
		return -DROP_FRAGMENT_UNKNOWN;
	if (np->fresh.way == WAY_LOCAL) {
		if (known && priority_of(known) == PRIORITY_VERIFIED && !has_begun_teardown(known))
			return -DROP_NAT_NO_PORT;
		verdict = check_direct_return(np);
		if (verdict)
			return verdict;
	}
	if (known)
		remove_external(known->number);
	if (np->fresh.way == WAY_REMOTE_SNAT)
		invalidate_flow(packet);
	else
		release_outer_key(&np->fresh.outer);
	return insert_external(np);
}

/* Remove the LB option from a packet, and adopt the packet's flow; returns 0 or a verdict. The
 * packet of a remote-SNAT client gets that client's identity, so that a cached denial applies to
 * the client and not to its entry node. */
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
