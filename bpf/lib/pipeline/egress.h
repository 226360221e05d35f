/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Egress gateway stages at the pod's node (docs/internals/egress-gateway.md). Only from_pod and
 * from_overlay have them. The policy stage keeps the other programs from rebuilding the entry of
 * such a flow. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/egress_wire.h"
#include "lib/base/packet.h"
#include "lib/ct/egress.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/emit/egress.h"
#include "lib/emit/l3_device.h"
#include "lib/emit/route.h"
#include "lib/lookup/locate.h"
#include "lib/nat/mapping.h"
#include "lib/nodeport/flow.h"
#include "lib/parse/cursor.h"
#include "lib/parse/l4.h"
#include "lib/pipeline/route.h"
#include "lib/pipeline/stage.h"
#include "lib/trace/drop.h"
#include "maps/egress_source.h"

/* Return the rule that sends a pod's packet for the world to a gateway, or NULL. A link-local
 * address would be another server at the gateway, and the health endpoint tests its own node. */
static __always_inline const struct egress_rule *find_egress_rule(const struct packet *packet,
								  const struct location *pod)
{
	struct egress_rule_key key = {EGRESS_BITS_FAMILY + 128, pod->identity, pod->endpoint,
				      packet->family, packet->destination};
	const struct egress_rule *rule;

	if (!pod->endpoint || is_link_local_ipv4(&packet->destination))
		return NULL;
	rule = bpf_map_lookup_elem(&cilia_egress_rules, &key);
	return rule && !rule->is_direct ? rule : NULL;
}

/* Return true if a packet without a conntrack entry is a backend's reply to an outside client. */
static __always_inline bool is_nodeport_reply(const struct packet *packet)
{
	struct nat_key key;

	if (is_syn(packet) || !has_external_flows())
		return false;
	nat_key_of(packet, &key);
	return lookup_external(&key);
}

static __always_inline enum stage use_gateway(struct __sk_buff *ctx, struct pipeline *state,
					      __u32 group, __be32 node)
{
	struct ct_entry *entry = &state->new_entry;

	if (!node)
		return done(state,
			    drop(ctx, &state->packet, &state->info, -DROP_NO_EGRESS_GATEWAY));
	set_egress_gateway(entry, group, node);
	if (!state->info.is_reply)
		state->info.egress_cookie = egress_path_id(next_hop_of(initiator_of(entry)));
	return STAGE_STORE;
}

/* Decide by the current rules whether a pod's flow uses a gateway, and which one. */
__noinline enum stage choose_gateway(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct egress_rule *rule;
	const struct egress_path *path;
	struct ct_entry *entry;
	__u32 group;

	if (!state)
		return STAGE_DONE;
	entry = &state->new_entry;
	rule = find_egress_rule(&state->packet, &state->decision.source);
	if (!rule || is_nodeport_reply(&state->packet)) {
		set_next_hop(side_of(entry, entry->initiator),
			     (struct next_hop){.kind = state->decision.routed_hop});
		side_of(entry, !entry->initiator)->source_ifindex = 0;
		return STAGE_STORE;
	}
	group = rule->group;
	path = lookup_egress_path(group, 0, state->packet.family);
	return use_gateway(ctx, state, group, path ? path->node : 0);
}

/* Return the gateway on which a known flow continues, or 0 if its NAT mapping is lost. */
__noinline __be32 follow_gateway(__u32 group, __be32 node, __u32 family)
{
	const struct egress_path *path = lookup_egress_path(group, node, family);

	if (path)
		return path->node;
	path = lookup_egress_path(group, 0, family);
	return path && path->is_floating ? path->node : 0;
}

/* Reset a pod's connection. Its entry stays stale, and expires like any closed connection. */
static __always_inline enum stage reset_lost(struct __sk_buff *ctx, struct pipeline *state)
{
	struct ct_entry *entry = lookup_flow(&state->packet, &state->ct.key);

	if (entry)
		entry->state |= CT_RESET;
	return drop_and_reset(ctx, state, -DROP_NO_EGRESS_GATEWAY);
}

/* Return true if a pod's packet must take the way of its flow, whatever the rules say now. A SYN
 * may begin another connection with the same ports. A flow without replies, such as syslog, has
 * nothing to lose and might never end. */
static __always_inline bool keeps_way(const struct pipeline *state)
{
	if (!state->decision.is_known)
		return false;
	return state->packet.protocol == IPPROTO_TCP ? !is_syn(&state->packet)
						     : responder_of(&state->new_entry)->packets;
}

/* Complete the entry that the policy stage has built, before it is stored. A connection to Envoy
 * needs no gateway, because Envoy's own connection arrives here as the pod's. */
__noinline enum stage stage_egress(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	struct ct_entry *entry;
	struct next_hop hop;
	__be32 node;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	entry = &state->new_entry;
	hop = next_hop_of(initiator_of(entry));
	if (!is_external_identity(identity_of(entry, !entry->initiator)) ||
	    entry->state & CT_DENIED || is_diverted(hop.kind) || hop.kind == NEXT_HOP_TUNNEL)
		return STAGE_STORE;
	if (!state->info.is_reply && !keeps_way(state))
		return choose_gateway(ctx, state);
	if (hop.kind != NEXT_HOP_EGRESS)
		return STAGE_STORE;
	node = follow_gateway(egress_group_of(&hop), hop.tunnel, packet->family);
	if (node)
		return use_gateway(ctx, state, egress_group_of(&hop), node);
	if (!state->info.is_reply)
		return packet->protocol == IPPROTO_TCP ? reset_lost(ctx, state)
						       : choose_gateway(ctx, state);
	/* The reply passes, and the entry stays stale for the pod's next packet. */
	state->next_hop = next_hop_of(responder_of(entry));
	state->event = 0;
	return stage_after_policy(state, entry->state);
}

/* Keep a RST from leaving with the node's address. The forward stage routes those of connections
 * that Envoy cannot continue, although no entry has that next hop; see must_reset() and
 * reset_midway(). */
__noinline enum stage stage_egress_reset(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	struct location pod = {};
	struct next_hop *hop;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	hop = &state->next_hop;
	if (state->info.is_reply || !is_external_identity(state->info.identity[1]))
		return STAGE_FORWARD;
	if (hop->kind == NEXT_HOP_RESET && egress_group_of(hop))
		hop->kind = NEXT_HOP_EGRESS;
	if (hop->kind != NEXT_HOP_RESET && !(hop->kind == NEXT_HOP_ROUTE && state->is_untracked))
		return STAGE_FORWARD;
	locate_local(&packet->source, &pod);
	return find_egress_rule(packet, &pod) && !is_nodeport_reply(packet)
		   ? done(state, drop(ctx, packet, &state->info, -DROP_PROXY_RESET))
		   : STAGE_FORWARD;
}

/* Copy the sender of an egress frame into `packet`; returns false for any other frame. */
__noinline bool parse_egress_frame(struct __sk_buff *ctx, struct packet *packet)
{
	if (!packet)
		return false;
	packet->tunnel = egress_sender(ctx);
	packet->identity = EGRESS_WIRE_VNI;
	return packet->tunnel;
}

/* Pass the answer to a probe on to the agent's packet socket, if it comes from the gateway that it
 * names; returns a TC action. */
static __always_inline int accept_answer(struct __sk_buff *ctx, const struct packet *packet)
{
	__be32 node;

	if (bpf_skb_load_bytes(ctx, ETH_HLEN + offsetof(struct egress_probe, node), &node,
			       sizeof(node)))
		return TC_ACT_SHOT;
	return is_from_node(packet, node) ? deliver_to_host(ctx) : TC_ACT_SHOT;
}

/* Admit an egress frame to conntrack only if it replies to an existing flow. The frames for a
 * gateway arrive here if this node is none. */
__noinline enum stage stage_egress_reply(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct egress_header *header = egress_header_of(ctx);
	__u32 kind = header ? header->kind : EGRESS_FRAME_NONE;
	const struct packet *packet;
	struct ct_entry *entry;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	if (!is_ip(ctx))
		return done(state,
			    kind == EGRESS_FRAME_ANSWER ? accept_answer(ctx, packet) : TC_ACT_SHOT);
	if (state->parse_verdict || kind != EGRESS_FRAME_REPLY)
		return conclude(ctx, state, state->parse_verdict ?: -DROP_NO_EGRESS_IP);
	state->ct.from = ct_key_of(packet, &state->ct.key);
	entry = lookup_flow(packet, &state->ct.key);
	if (!entry)
		return conclude(ctx, state, -DROP_CT_INVALID);
	if (!is_from_egress_gateway(entry, state->ct.from, packet->tunnel, packet->family))
		return conclude(ctx, state, -DROP_UNKNOWN_SENDER);
	bpf_skb_change_type(ctx, PACKET_HOST);
	return STAGE_CONNTRACK;
}
