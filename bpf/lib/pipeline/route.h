/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Choice between BPF host routing and the host's stack, for a flow between a local pod and an end
 * that the host's routes lead to.
 *
 * A flow passes the stack in both directions, or in neither. If netfilter saw only one direction,
 * it would mark the packets as invalid, and kube-proxy and most host firewalls drop those. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/host_nat.h"
#include "lib/ct/next_hop.h"
#include "lib/emit/pmtu.h"
#include "lib/lookup/ipsec.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"
#include "lib/lookup/router.h"
#include "lib/nat/mapping.h"
#include "lib/nodeport/flow.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/decision.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/identity.h"
#include "maps/ipcache.h"
#include "maps/metrics.h"
#include "maps/nat.h"
#include "maps/next_hop.h"

/* Return true if an end is neither a local pod, nor this host, nor behind the tunnel. */
static __always_inline bool is_routed(const struct location *end)
{
	return !end->ifindex && !end->tunnel && end->identity != IDENTITY_HOST;
}

static __always_inline bool has_routed_end(const struct decision *decision)
{
	return is_routed(&decision->source) || is_routed(&decision->destination);
}

/* Return true if an address is in 169.254.0.0/16. Clouds have their metadata service there, and
 * hosts often block or redirect the pods' requests to it with netfilter rules. */
static __always_inline bool is_link_local_ipv4(const struct address *address)
{
	return is_ipv4(address) && address->byte[12] == 169 && address->byte[13] == 254;
}

/* Choose between NEXT_HOP_ROUTE and NEXT_HOP_HOST for packets to the routed end of a flow. A known
 * flow keeps the choice in its entry `old`. If the routed end opened the flow, replies use the
 * host's stack only if its packet did. If a pod opened the flow, it uses the stack only for
 * destinations that Cilia leaves to the host and its firewall, and for sources behind a router,
 * whose replies only the host's routes bring back. */
__noinline int choose_routed_hop(struct __sk_buff *ctx, struct pipeline *state,
				 const struct ct_entry *old)
{
	const struct packet *packet;
	bool is_from_pod;
	__u32 kind;

	if (!state)
		return NEXT_HOP_HOST;
	packet = &state->packet;
	is_from_pod = packet->hook == HOOK_FROM_POD;
	if (old) {
		bool is_pod_low = is_from_pod == !state->ct.from;

		kind = next_hop_of(is_pod_low ? &old->side[0] : &old->side[1]).kind;
		if (kind == NEXT_HOP_ROUTE || kind == NEXT_HOP_HOST)
			return kind;
		if (is_native && kind == NEXT_HOP_TUNNEL)
			return NEXT_HOP_ROUTE;
	}
	if (!is_from_pod)
		return packet->hook == HOOK_TO_POD ? NEXT_HOP_HOST : NEXT_HOP_ROUTE;
	if (state->info.is_reply || is_link_local_ipv4(&packet->destination) ||
	    is_behind_router(&state->decision.source) ||
	    (!routes_world_in_bpf && is_external_identity(state->decision.destination.identity)))
		return NEXT_HOP_HOST;
	begin_route(&state->route, packet, ctx->ifindex);
	find_route(ctx, &state->route, packet->protocol, 0);
	return is_left_to_host(&state->route) ? NEXT_HOP_HOST : NEXT_HOP_ROUTE;
}

/* Return true if the overlay hides the address of a local pod from other machines. */
__noinline bool is_hidden_pod(const struct address *address)
{
	struct ipcache_info known = {};

	if (address)
		lookup_tunnel_node(address, &known);
	return !(known.flags & IPCACHE_ADVERTISED);
}

/* Return true if a packet from an uplink opens a flow to a pod's own address, although the overlay
 * asks nobody to route it here. The host's firewall decides such a flow. */
static __always_inline bool is_uninvited(const struct pipeline *state, const struct ct_entry *entry)
{
	return yields_to_host && !is_native &&
	       (!entry || is_reopening(entry, &state->packet, state->ct.from)) &&
	       !state->nat_port && is_hidden_pod(&state->packet.destination);
}

/* Return true if a packet from an uplink has to reach its pod through the host's stack. `entry` is
 * NULL for an unknown flow. NodePort flows never use the stack. */
static __always_inline bool
returns_through_host(struct __sk_buff *ctx, const struct pipeline *state, struct ct_entry *entry)
{
	if (state->packet.frontend_port)
		return false;
	if (!may_bypass_stack(ctx) || is_uninvited(state, entry))
		return true;
	if (entry && next_hop_of(side_of(entry, !state->ct.from)).kind == NEXT_HOP_HOST)
		return true;
	return (!entry || is_closed(entry)) && was_translated_on_bridge(ctx);
}

/* Look up the route of a pod's packet in `state->route`; returns its enum route_status. The reply
 * of a NodePort flow is routed with the addresses that it will leave with, because a host with
 * several uplinks selects one by the source address. */
__noinline int route_packet(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct external_flow *flow = NULL;
	const struct packet *packet;
	struct route *route;
	struct nat_key key;

	if (!state)
		return ROUTE_NONE;
	packet = &state->packet;
	route = &state->route;
	begin_route(route, packet, ctx->ifindex);
	if (state->info.is_reply && has_external_flows()) {
		nat_key_of(packet, &key);
		flow = lookup_external(&key);
	}
	if (!flow && !may_bypass_stack(ctx))
		return route->status = ROUTE_NONE;
	if (flow && flow->way == WAY_LOCAL) {
		copy_address(&route->source, &flow->outer.local);
		route->source_port = flow->outer.local_port;
	}
	route->bytes = wire_bytes(ctx, packet);
	find_route(ctx, route, packet->protocol, 0);
	if (flow && flow->way == WAY_LOCAL && route->fib.ifindex == overlay_ifindex)
		route->role = DEVICE_UPLINK; /* see lib/pipeline/host_port.h */
	return route->status;
}
