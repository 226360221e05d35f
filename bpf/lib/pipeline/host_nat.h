/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Creation and use of host NAT entries (lib/ct/host_nat.h). They expire and count against the pod's
 * quota as other entries do, and they keep the flow's masquerading mapping alive. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/host_nat.h"
#include "lib/ct/key.h"
#include "lib/ct/quota.h"
#include "lib/ct/teardown.h"
#include "lib/emit/encap.h"
#include "lib/pipeline/conntrack.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/ends.h"
#include "lib/policy/entry.h"
#include "lib/policy/hold.h"
#include "lib/policy/pod_to_node.h"

__noinline int account_host_nat(struct __sk_buff *ctx, const struct packet *packet,
				struct ct_entry *entry, __u32 from)
{
	if (!packet || !entry)
		return 0;
	if (needs_teardown_check(entry, packet))
		track_packet_teardown(packet, entry, from);
	ct_add(entry, side_of(entry, from), packet->tcp_flags, packet->acknowledged, ctx->len,
	       coarse_now());
	return 0;
}

/* Return true if a pod's packet that has passed the host's stack needs a new host NAT entry. If the
 * host has not translated it, `entry` is the flow's own. Otherwise it may be left from an earlier,
 * direct flow with the same ports. */
static __always_inline bool opens_host_nat(const struct packet *packet, struct ct_entry *entry,
					   __u32 from)
{
	if (packet->is_error || is_icmp_reply(packet))
		return false;
	if (packet->protocol == IPPROTO_TCP)
		return is_syn(packet) && (!entry || is_closed(entry));
	return !entry || (!entry->role && !(entry->state & CT_DENIED) &&
			  next_hop_of(side_of(entry, from)).kind != NEXT_HOP_HOST);
}

/* Build and insert the host NAT entry of the located ends; returns 0 or a verdict. */
static __always_inline int insert_host_nat(struct __sk_buff *ctx, struct pipeline *state)
{
	struct ct_entry *entry = &state->new_entry;

	state->decision.initiator = state->ct.from;
	fill_entry(entry, &state->packet, &state->ct, NULL, &state->decision);
	for (int i = 0; i < 2; i++) {
		entry->side[i].source_ifindex = SOURCE_HOST_NAT;
		set_next_hop(&entry->side[i], (struct next_hop){.kind = NEXT_HOP_HOST});
	}
	if (must_keep_identity(&state->packet, &state->decision))
		entry->service = CT_ORIGIN_NODE;
	set_quota_owner(entry, state->info.endpoint);
	account_host_nat(ctx, &state->packet, entry, state->ct.from);
	return insert_flow(&state->packet, &state->ct.key, entry, true);
}

/* Track a packet that the host's stack forwards for a local pod to an uplink or the tunnel; returns
 * 0 or a verdict. Other packets are ignored. */
__noinline int track_host_nat(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	struct decision *decision;
	struct ct_entry *entry;
	bool is_new;

	if (!state || state->parse_verdict || !is_forwarded_for_pod(ctx, &state->packet))
		return 0;
	packet = &state->packet;
	decision = &state->decision;
	state->ct.from = ct_key_of(packet, &state->ct.key);
	entry = lookup_flow(packet, &state->ct.key);
	is_new = opens_host_nat(packet, entry, state->ct.from);
	if (!is_new && entry && !is_host_nat_entry(entry))
		return 0;
	__builtin_memset(decision, 0, sizeof(*decision));
	locate_local(&packet->source, &decision->source);
	locate_destination(packet, &decision->destination);
	state->info = (struct event_info){};
	describe_ends(decision, &state->info);
	if (is_flow_held(packet, decision))
		return -DROP_PEER_NOT_READY;
	if (!is_new)
		return account_host_nat(ctx, packet, entry, state->ct.from);
	if (entry)
		delete_flow(packet, &state->ct.key, entry);
	return insert_host_nat(ctx, state);
}

/* After track_host_nat() at an uplink, send a packet through the tunnel if the host has translated
 * it to another node and its pod keeps its identity; returns a verdict, or 0 for other packets. */
__noinline int tunnel_host_nat(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct ct_entry *entry;
	__be32 node;

	if (!state || state->parse_verdict || !is_forwarded_for_pod(ctx, &state->packet))
		return 0;
	entry = lookup_flow(&state->packet, &state->ct.key);
	if (!entry || !is_host_nat_entry(entry) || entry->service != CT_ORIGIN_NODE)
		return 0;
	node = tunnel_to_node(&state->packet.destination);
	if (!node)
		return 0;
	track_fragment(ctx, &state->packet);
	return send_by_tunnel(ctx, state->info.identity[0], node);
}

/* Pass a reply that matches a host NAT entry to the host's stack. to_pod checks it against the
 * flow's ordinary entry afterwards, but cannot see where it came from. */
__noinline enum stage stage_host_nat(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	state->decision.source = (struct location){};
	verdict = locate_source(ctx, packet, &state->decision.source);
	if (verdict)
		return conclude(ctx, state, verdict);
	account_host_nat(ctx, packet, lookup_flow(packet, &state->ct.key), state->ct.from);
	return pass_to_host(ctx, state);
}
