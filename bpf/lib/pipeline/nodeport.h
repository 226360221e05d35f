/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* NodePort stages: external flows to NodePorts, LoadBalancer and external addresses, and HostPorts.
 *
 * The helper functions return a verdict. 0 means that the packet goes on to its destination, which
 * may have been translated. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_packet.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/emit/encap.h"
#include "lib/emit/reject.h"
#include "lib/lb/frontend.h"
#include "lib/lookup/locate.h"
#include "lib/nat/mapping.h"
#include "lib/nodeport/adopt.h"
#include "lib/nodeport/error.h"
#include "lib/nodeport/flow.h"
#include "lib/nodeport/frame.h"
#include "lib/nodeport/open.h"
#include "lib/nodeport/relay.h"
#include "lib/nodeport/replaced.h"
#include "lib/nodeport/table.h"
#include "lib/parse/fragment.h"
#include "lib/parse/l4.h"
#include "lib/pipeline/host_firewall.h"
#include "lib/pipeline/stage.h"
#include "lib/trace/drop.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/identity.h"
#include "maps/metrics.h"
#include "maps/service.h"

/* Drop a packet for a frontend. Answer with a RST or an ICMP error if the packet belongs to a
 * connection that cannot continue (`is_broken`), or if the frontend has no backend and rejects. */
__noinline int reject_client(struct __sk_buff *ctx, struct packet *packet,
			     const struct lb_selection *selection, int verdict, __u32 is_broken)
{
	if (!packet || !selection)
		return TC_ACT_SHOT;
	packet->frontend = packet->destination;
	packet->frontend_port = packet->destination_port;
	drop(ctx, packet, NULL, verdict);
	if (!is_broken &&
	    (verdict != -DROP_NO_BACKEND || !(selection->frontend.flags & FRONTEND_REJECTS)))
		return TC_ACT_SHOT;
	if (packet->hook == HOOK_FROM_OVERLAY && set_tunnel(ctx, IDENTITY_HOST, packet->tunnel))
		return TC_ACT_SHOT;
	return reject(ctx, packet) ? send_back(ctx) : TC_ACT_SHOT;
}

/* Send a client's packet towards the backend of its flow; returns a verdict. */
static __always_inline int from_client(struct __sk_buff *ctx, struct packet *packet,
				       struct nodeport_context *np, struct external_flow *flow)
{
	np->ends = flow->inner;
	if (!is_same_key(&flow->outer, &np->key))
		return -DROP_CT_REUSED;
	track_fragment(ctx, packet);
	if (crosses_routers && packet->is_error && is_relayed(flow) &&
	    set_error_source(ctx, packet))
		return -DROP_INVALID_PACKET;
	if (is_relayed(flow))
		return relay_to_backend(ctx, packet, np, flow);
	track_external(packet, flow, true);
	/* This is part of the denial cache's key; see accept_lb_option(). */
	packet->identity = flow->state & EXTERNAL_FROM_NODE ? IDENTITY_REMOTE_NODE : IDENTITY_WORLD;
	return set_ends(ctx, packet, &np->ends, true);
}

/* Move a flow between two nodes into or out of the tunnel, if encryption was switched on or off
 * under native routing. Either end may send the flow's next packet. */
static __always_inline void follow_encryption(struct external_flow *flow)
{
	bool is_outdated = flow->tunnel ? !encrypts : encrypts;

	if (is_native && is_outdated && (flow->is_to_pod || flow->way == WAY_REMOTE_SNAT))
		flow->tunnel = relay_tunnel_to(&flow->inner.remote);
}

/* Handle a packet that matches the inner key of a flow: a reply from a backend on another node, or
 * a packet that another node relayed to a local backend. Returns a verdict. */
static __always_inline int from_relay(struct __sk_buff *ctx, struct packet *packet,
				      struct nodeport_context *np, struct external_flow *flow)
{
	np->ends = flow->outer;
	if (!is_same_key(&flow->inner, &np->key))
		return -DROP_CT_REUSED;
	if (!packet->tunnel)
		follow_encryption(flow);
	if (flow->tunnel && (packet->tunnel || !is_switching_path()) &&
	    !is_from_node(packet, flow->tunnel))
		return -DROP_UNKNOWN_SENDER;
	if (flow->way == WAY_SNAT) {
		track_fragment(ctx, packet);
		return relay_to_client(ctx, packet, np, flow);
	}
	track_external(packet, flow, true);
	return 0;
}

/* Continue after a helper function: end the pipeline, or send the packet to a local pod or the
 * host. */
static __always_inline enum stage after_nodeport(struct __sk_buff *ctx, struct pipeline *state,
						 int verdict)
{
	if (verdict)
		return conclude(ctx, state, verdict);
	return is_local(&state->packet.destination) ? STAGE_CONNTRACK : STAGE_HOST;
}

/* Return true if a client's packet cannot use its flow: it is the SYN of another connection, or
 * the backend is gone. */
static __always_inline bool is_flow_over(const struct packet *packet, struct nodeport_context *np,
					 struct external_flow *flow, bool is_stale, __u32 counter)
{
	return (is_syn(packet) && is_new_connection(flow, bpf_ntohl(packet->sequence))) ||
	       (is_stale && !keeps_backend(np, flow, counter));
}

/* Handle a packet from an uplink that belongs to a known external flow. A frame that a switch
 * floods to all nodes is handled only by the node that it is addressed to. */
__noinline enum stage stage_nodeport(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nodeport_context *np;
	struct external_flow *flow;
	struct packet *packet;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	np = &state->nodeport;
	if (!has_ports(packet->protocol) || ctx->ifindex == LOOPBACK_IFINDEX ||
	    ctx->pkt_type != PACKET_HOST)
		return after_nodeport(ctx, state, 0);
	arriving_key_of(packet, &np->key);
	flow = has_external_flows() ? lookup_external(&np->key) : NULL;
	if (!flow)
		return is_local(&packet->destination) ? STAGE_CONNTRACK : STAGE_NODEPORT_NEW;
	if (is_same_key(&flow->outer, &np->key)) {
		__u32 counter = read_change_counter();
		bool is_stale = !is_stamp_valid(flow->stamp, counter, 0);

		if (is_stale && !admits_client(ctx, state, false, &counter))
			return done(state, TC_ACT_SHOT);
		if (flow->state & EXTERNAL_TENTATIVE && !keeps_tentative(packet, np, flow)) {
			remove_external(flow->number);
			return STAGE_NODEPORT_NEW;
		}
		if (!is_flow_over(packet, np, flow, is_stale, counter))
			return after_nodeport(ctx, state, from_client(ctx, packet, np, flow));
		save_replaced(packet, flow);
		remove_external(flow->number);
		if (packet->protocol == IPPROTO_TCP && !is_syn(packet))
			return conclude(
			    ctx, state,
			    reject_client(ctx, packet, &np->selection, -DROP_NO_BACKEND, true));
		return STAGE_NODEPORT_NEW;
	}
	if (!is_same_key(&flow->inner, &np->key))
		return STAGE_NODEPORT_NEW;
	if (state->had_lb_option || !is_syn(packet) || flow->way != WAY_LOCAL ||
	    !is_finishing(flow))
		return after_nodeport(ctx, state, from_relay(ctx, packet, np, flow));
	/* A SYN to the backend's own address replaces a closed flow with the same ports. */
	remove_external(flow->number);
	return after_nodeport(ctx, state, 0);
}

/* Open an external flow, if the packet is for a frontend. */
__noinline enum stage stage_nodeport_new(struct __sk_buff *ctx, struct pipeline *state)
{
	__u32 change_counter = begin_validation();
	struct nodeport_context *np;
	struct external_flow *flow;
	struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	np = &state->nodeport;
	arriving_key_of(packet, &np->key);
	if (!is_for_frontend(ctx, packet, np))
		return after_nodeport(ctx, state, 0);
	if (packet->is_error)
		return STAGE_COPY_ERROR;
	if (!admits_client(ctx, state, true, &change_counter))
		return done(state, TC_ACT_SHOT);
	verdict = prepare_external(ctx, packet, np, change_counter) ?: insert_external(np);
	if (verdict)
		return conclude(ctx, state,
				reject_client(ctx, packet, &np->selection, verdict,
					      verdict == -DROP_CT_MIDWAY));
	flow = lookup_external(&np->key);
	verdict = flow ? from_client(ctx, packet, np, flow) : -DROP_CT_CREATE;
	if (flow && !is_relayed(&np->fresh))
		invalidate_flow(packet);
	return after_nodeport(ctx, state, verdict);
}

/* Return true if a tunnelled packet was sent by a node of the cluster. */
__noinline bool is_tunnelled_by_node(const struct packet *packet)
{
	struct ipcache_info known;
	struct address sender;

	if (!packet)
		return false;
	map_ipv4(&sender, packet->tunnel);
	lookup_tunnel_node(&sender, &known);
	return is_remote_node(known.identity);
}

/* Handle a tunnelled packet with the identity of the world. If a node sent it for a flow that is
 * known here, it continues like a packet from an uplink. The policy stage drops all others. */
__noinline enum stage stage_nodeport_tunnel(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nodeport_context *np;
	struct external_flow *flow;
	struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	np = &state->nodeport;
	if (!has_ports(packet->protocol))
		return STAGE_CONNTRACK;
	verdict = has_lb_option(ctx, packet) ? accept_lb_option(ctx, packet, np) : 0;
	if (verdict)
		return conclude(ctx, state, verdict);
	arriving_key_of(packet, &np->key);
	flow = lookup_external(&np->key);
	if (!flow)
		return STAGE_CONNTRACK;
	if (encrypts)
		follow_encryption(flow);
	if (!flow->tunnel &&
	    ((flow->way != WAY_LOCAL && !is_switching_path()) || !is_tunnelled_by_node(packet)))
		return conclude(ctx, state, -DROP_UNKNOWN_SENDER);
	verdict = from_relay(ctx, packet, np, flow);
	if (verdict)
		return conclude(ctx, state, verdict);
	packet->hook = HOOK_FROM_UPLINK;
	return STAGE_CONNTRACK;
}

/* Give a local backend's reply the frontend's address, or tunnel it to the node that relayed the
 * flow. If the node itself sends with the tuple of a flow that it relays with SNAT, that flow is
 * removed, as in yield_to_node(). */
__noinline enum stage stage_nodeport_reply(struct __sk_buff *ctx, struct pipeline *state)
{
	struct nodeport_context *np;
	struct external_flow *flow;
	struct packet *packet;
	int verdict = 0;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	np = &state->nodeport;
	if (!has_ports(packet->protocol) || !has_external_flows())
		return STAGE_MASQUERADE;
	nat_key_of(packet, &np->key);
	flow = lookup_external(&np->key);
	if (!flow)
		return STAGE_MASQUERADE;
	np->ends = flow->outer;
	if (!is_same_key(&flow->inner, &np->key))
		return STAGE_MASQUERADE;
	if (flow->way == WAY_SNAT) {
		if (claims_tuple(packet))
			remove_external(flow->number);
		return STAGE_MASQUERADE;
	}
	track_external(packet, flow, false);
	if (has_lb_option(ctx, packet)) /* the frontend's address may be the node's */
		return conclude(ctx, state, -DROP_ENCAP_PROHIBITED);
	track_fragment(ctx, packet);
	follow_encryption(flow);
	if (flow->way == WAY_LOCAL)
		verdict = set_ends(ctx, packet, &np->ends, false);
	else if (flow->tunnel)
		verdict = send_by_tunnel(ctx, IDENTITY_WORLD, flow->tunnel);
	return verdict ? conclude(ctx, state, verdict)
		       : done(state, forwarded(ctx, packet, TC_ACT_UNSPEC));
}
