/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack stage: a packet of a valid, known flow gets its next hop from one lookup. Any other
 * packet goes on to the service or policy stage. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/egress.h"
#include "lib/ct/entry.h"
#include "lib/ct/host_nat.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/ct/proxied.h"
#include "lib/ct/quota.h"
#include "lib/ct/teardown.h"
#include "lib/emit/envoy.h"
#include "lib/lb/pair.h"
#include "lib/lb/translate.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/router.h"
#include "lib/parse/l4.h"
#include "lib/parse/tunnel.h"
#include "lib/pipeline/route.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/denials.h"
#include "lib/policy/forwarded.h"
#include "lib/table/search.h"
#include "lib/table/slots.h"
#include "lib/trace/drop.h"
#include "lib/trace/event.h"
#include "maps/conntrack.h"
#include "maps/event.h"
#include "maps/identity.h"
#include "maps/metrics.h"
#include "maps/next_hop.h"

/* Return the device on which a packet arrived, as `source_ifindex` of struct ct_side has it. */
static __always_inline __u32 source_ifindex_of(struct __sk_buff *ctx, const struct packet *packet)
{
	__u32 ifindex = ctx->ifindex;

	barrier_var(ifindex);
	if (packet->hook == HOOK_FROM_POD)
		return ifindex | packet->is_from_envoy * SOURCE_PROXY;
	return packet->hook == HOOK_FROM_OVERLAY ? overlay_ifindex : 0;
}

/* Return true if a pod's connection to this identity may need another path than an earlier one with
 * the same ports. stage_egress() and must_keep_identity() must then see its SYN. */
static __always_inline bool may_get_other_path(__u32 identity)
{
	return (has_egress_gateway && is_external_identity(identity)) ||
	       (overlay_ifindex && is_remote_node(identity));
}

/* Return true if a packet arrives where this side of its flow is expected: on the same device and,
 * from the overlay, from the same node with the same identity. An ICMP error may have any identity,
 * because the entry has a remote pod's own identity only after that pod's first reply. A host and
 * a client that it forwards do not share an entry. */
__noinline bool is_expected_source(struct __sk_buff *ctx, const struct packet *packet,
				   struct ct_entry *entry, __u32 from)
{
	__u32 identity;

	if (!packet || !entry)
		return false;
	if (is_egress_reply(packet))
		return side_of(entry, from)->source_ifindex == SOURCE_EGRESS;
	if ((side_of(entry, from)->source_ifindex & ~SOURCE_ROUTER) !=
	    source_ifindex_of(ctx, packet))
		return false;
	if (packet->hook == HOOK_FROM_POD)
		return !is_to_tunnel(packet) &&
		       !(is_syn(packet) && may_get_other_path(identity_of(entry, !from)));
	if (is_behind_host(entry, from))
		return packet->hook == HOOK_TO_POD && is_forwarded_for_pod(ctx, packet);
	identity = identity_of(entry, from);
	if (packet->hook == HOOK_FROM_UPLINK)
		return identity != IDENTITY_HOST;
	if (packet->hook != HOOK_FROM_OVERLAY) {
		if (packet->is_error)
			return true;
		if (identity == IDENTITY_HOST)
			return !is_from_forwarded_client(packet, entry, from);
		return packet->is_forwarded || !is_own_address(&packet->source);
	}
	if (!is_from_node(packet, next_hop_of(side_of(entry, !from)).tunnel))
		return false;
	if (packet->is_error)
		return true;
	if (packet->identity != IDENTITY_REMOTE_NODE)
		return packet->identity == identity;
	return is_from_forwarded_client(packet, entry, from) ? is_external_identity(identity)
							     : is_remote_node(identity);
}

/* Translate the tuple of a packet by the service or backend entry that it matched. Returns false if
 * the packet needs the service stage. A service entry is used only if it `is_valid`. */
__noinline bool translate_by_entry(struct packet *packet, struct ct_entry *entry, __u32 from,
				   __u32 is_valid)
{
	__u32 now = coarse_now();

	if (!packet || !entry)
		return false;
	if (entry->role & CT_SERVICE) {
		if (!is_valid || entry->initiator != from ||
		    packet->tcp_flags & TCP_CONTROL_FLAGS || !is_service_entry_fresh(entry, now) ||
		    is_trace_due(side_of(entry, from), now))
			return false;
		dnat_tuple(packet, &entry->twin, entry->role);
		return true;
	}
	if (entry->initiator == from)
		return false;
	rev_nat_tuple(packet, entry);
	if (packet->tcp_flags & (TCP_FIN | TCP_RST))
		merge_service_entry(packet, entry);
	return true;
}

/* Return the next stage for a packet without a valid conntrack entry: the service stage if a pod
 * may have sent it to a frontend, and otherwise the policy stage. */
static __always_inline enum stage evaluate_again(struct pipeline *state)
{
	const struct packet *packet = &state->packet;

	__builtin_memset(&state->decision, 0, sizeof(state->decision));
	return packet->hook == HOOK_FROM_POD && !packet->translation && has_ports(packet->protocol)
		   ? STAGE_SERVICE
		   : STAGE_POLICY;
}

/* Return the next stage for a packet without a conntrack entry, unless the cache denies it. */
static __always_inline enum stage begin_flow(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct denial *denial = denial_of(ctx, &state->packet, &state->ct);

	return denial ? deny(ctx, state, &denial->info, denial->reason) : evaluate_again(state);
}

/* Send a packet from an uplink to its pod through the host's stack. to_pod applies policy
 * afterwards, but would treat a packet with a source address of this node as the host's, so such a
 * packet is dropped here. */
__noinline enum stage pass_to_host(struct __sk_buff *ctx, struct pipeline *state)
{
	if (!state)
		return STAGE_DONE;
	if (host_address_of(&state->packet.source))
		return conclude(ctx, state, -DROP_OWN_SOURCE);
	state->info = (struct event_info){};
	state->next_hop = (struct next_hop){.kind = NEXT_HOP_HOST};
	return STAGE_FORWARD;
}

/* Fill in an event about a packet that side `from` of a known flow sent. */
static __always_inline void describe_entry(struct event_info *info, const struct ct_entry *entry,
					   __u32 from, const struct next_hop *hop)
{
	*info = (struct event_info){
	    .identity = {identity_of(entry, from), identity_of(entry, !from)},
	    .ifindex = hop->ifindex,
	    .cookie = entry->cookie,
	    .direction = entry->direction,
	    .is_reply = entry->initiator != from,
	    .next_hop = hop->kind,
	    .egress_cookie = egress_path_id(*hop),
	};
}

/* Subtract a closed connection from its backend's load. Also delete its entries if its endpoint
 * uses at least half of its quota. */
static __always_inline void release_closed(const struct packet *packet, const struct ct_key *key,
					   struct ct_entry *entry)
{
	if (entry->role & CT_LOADED)
		release_load(packet, entry);
	if (packet->tcp_flags & (TCP_SYN | TCP_FIN) || !is_finished(entry) ||
	    !deletes_closed_early(packet->family, entry))
		return;
	delete_flow(packet, key, entry);
	if (packet->translation & CT_BACKEND)
		delete_service_entry(packet);
}

/* Account a packet to its valid entry, which had `generation` when it was validated. The generation
 * is compared again at the end, because the slot may have been reused for another flow meanwhile.
 */
__noinline enum stage pass_known(struct __sk_buff *ctx, struct pipeline *state,
				 struct ct_entry *entry, __u32 generation)
{
	const struct packet *packet;
	enum stage next;
	__u32 from;

	if (!state || !entry)
		return STAGE_POLICY;
	packet = &state->packet;
	from = state->ct.from;
	describe_entry(&state->info, entry, from, &state->next_hop);
	state->is_from_router = is_router_side(side_of(entry, from));
	if (entry->state & CT_DENIED) {
		entry->last_seen = coarse_now();
		return drop_denied(ctx, state, entry);
	}
	if (state->next_hop.kind == NEXT_HOP_PROXY && skips_handshake(entry, packet, from))
		return done(state, drop(ctx, packet, &state->info, -DROP_CT_INVALID));
	if (needs_teardown_check(entry, packet))
		track_packet_teardown(packet, entry, from);
	if (ct_account(entry, side_of(entry, from), packet->tcp_flags, packet->acknowledged,
		       ctx->len))
		emit_event(ctx, packet, &state->info, EVENT_TRACE, 0);
	next = stage_after_policy(state, entry->state);
	memory_barrier();
	if (*(volatile __u32 *)&entry->generation != generation)
		return done(state, drop(ctx, packet, &state->info, -DROP_CT_REUSED));
	return next;
}

/* Return true if a pod's segment may belong to a connection that Envoy opened to the pod. */
static __always_inline bool may_reply_to_envoy(const struct packet *packet, struct ct_entry *entry,
					       __u32 from)
{
	return packet->tcp_flags & (TCP_ACK | TCP_RST) && packet->hook == HOOK_FROM_POD &&
	       !packet->is_from_envoy && !packet->translation &&
	       (!entry || is_proxy_side(side_of(entry, from)));
}

/* Return true if a packet from an uplink or the tunnel may reply to a local pod. */
static __always_inline bool is_arriving_reply(const struct packet *packet)
{
	return (packet->hook == HOOK_FROM_UPLINK || packet->hook == HOOK_FROM_OVERLAY) &&
	       !is_syn(packet) && !packet->frontend_port;
}

/* Fill in `state->ct`, and return the packet's entry or NULL. */
static __always_inline struct ct_entry *find_flow_entry(struct pipeline *state)
{
	const struct packet *packet = &state->packet;
	struct ct_lookup *lookup = &state->ct;

	lookup->change_counter = begin_validation();
	if (!state->is_service_flow) /* else the service stage has set the backend entry's key */
		lookup->from = ct_key_of(packet, &lookup->key);
	if (is_syn(packet))
		prefetch_free_slot(packet->family, false);
	return packet->family == 6 ? lookup_in(6, &lookup->key) : lookup_in(4, &lookup->key);
}

__noinline enum stage stage_conntrack(struct __sk_buff *ctx, struct pipeline *state)
{
	__u32 from, generation, tag;
	bool is_valid, is_expected;
	struct ct_lookup *lookup;
	struct ct_entry *entry;
	struct packet *packet;
	enum stage next;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	lookup = &state->ct;
	entry = find_flow_entry(state);
	packet->is_known = entry != NULL;
	if (entry && unlikely(is_host_nat_entry(entry)) && is_arriving_reply(packet))
		return STAGE_HOST_NAT;
	if (packet->hook == HOOK_FROM_UPLINK && returns_through_host(ctx, state, entry))
		return pass_to_host(ctx, state);
	if (may_reply_to_envoy(packet, entry, lookup->from) && is_reply_to_envoy(ctx, packet))
		return conclude(ctx, state, send_to_envoy(ctx, packet, 0));
	if (!entry)
		return begin_flow(ctx, state);
	from = lookup->from;
	generation = *(volatile __u32 *)&entry->generation;
	cpu_barrier();
	tag = tag_of(packet->family, &lookup->key);
	is_valid = is_stamp_valid(entry->stamp, lookup->change_counter, tag);
	if (!is_valid && !entry->role && !packet->translation &&
	    has_missed_frontend(packet, entry, from)) {
		if (entry->initiator != from) /* a reply would reopen the flow in reverse */
			return conclude(ctx, state, -DROP_CT_INVALID);
		delete_flow(packet, &lookup->key, entry);
		packet->is_known = false;
		return evaluate_again(state);
	}
	if (is_reopening(entry, packet, from))
		return evaluate_again(state);
	packet->is_direct = entry->service == CT_ORIGIN_DIRECT;
	state->next_hop = next_hop_of(side_of(entry, from));
	is_expected =
	    is_known_next_hop(state->next_hop) && is_expected_source(ctx, packet, entry, from);
	if (entry->role && !packet->translation &&
	    !translate_by_entry(packet, entry, from, is_expected && is_valid))
		return evaluate_again(state);
	if (!is_expected ||
	    (!is_valid && (entry->state & CT_DENIED ||
			   !revalidate(entry, generation, tag, lookup->change_counter))))
		return evaluate_again(state);
	next = pass_known(ctx, state, entry, generation);
	if (next != STAGE_DONE && next != STAGE_DENY && is_closed(entry))
		release_closed(packet, &lookup->key, entry);
	return next;
}
