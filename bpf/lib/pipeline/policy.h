/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Policy and store stages: the first packet of a flow, and the first after a relevant change.
 *
 * The policies of both local ends are evaluated together, and both directions are written into the
 * entry, so replies need no policy. A known flow is always evaluated in the direction of its
 * initiator, whichever end sent the packet. If it is now denied, its entry stays. Otherwise the
 * responder's next packet would open it in the other direction, which policy may allow, and the
 * denied packets would pass as replies.
 *
 * Two CPUs may evaluate one flow at the same time. For a new flow the earlier entry stays, for a
 * known flow the later one, and the other packet is not counted. The race cannot swap initiator and
 * responder: a known flow keeps its initiator, a SYN or an echo request gets no reply unless it has
 * passed, and if both ends of a UDP flow start at once, each is a valid initiator. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/ct/egress.h"
#include "lib/ct/entry.h"
#include "lib/ct/host_nat.h"
#include "lib/ct/key.h"
#include "lib/ct/next_hop.h"
#include "lib/ct/quota.h"
#include "lib/ct/teardown.h"
#include "lib/lb/pair.h"
#include "lib/lookup/locate.h"
#include "lib/nodeport/snat_client.h"
#include "lib/parse/icmp.h"
#include "lib/parse/l4.h"
#include "lib/pipeline/route.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/decision.h"
#include "lib/policy/denials.h"
#include "lib/policy/ends.h"
#include "lib/policy/entry.h"
#include "lib/policy/evaluate.h"
#include "lib/policy/hold.h"
#include "lib/policy/moves.h"
#include "lib/policy/pod_to_node.h"
#include "lib/policy/proxied.h"
#include "lib/policy/routers.h"
#include "lib/trace/drop.h"
#include "lib/trace/event.h"
#include "maps/conntrack.h"
#include "maps/event.h"
#include "maps/next_hop.h"

/* Locate and check both ends of a packet; returns 0 or a verdict. */
static __always_inline int locate_ends(struct __sk_buff *ctx, const struct packet *packet,
				       const struct ct_lookup *lookup, struct decision *decision)
{
	int verdict = locate_source(ctx, packet, &decision->source);

	if (verdict) {
		decision->destination = (struct location){}; /* the event names no destination */
		return verdict;
	}
	if (!decision->destination.is_located)
		locate_destination(packet, &decision->destination);
	if (is_external_identity(decision->destination.identity) &&
	    (packet->is_known || packet->hook == HOOK_TO_POD))
		verdict = follow_router(ctx, packet, lookup, &decision->destination);
	verdict = verdict ?: check_destination(ctx, packet, &decision->destination);
	if (verdict)
		return verdict;
	if (is_remote_node(decision->source.identity))
		locate_snat_client(packet, lookup, &decision->source, true);
	else if (is_remote_node(decision->destination.identity))
		locate_snat_client(packet, lookup, &decision->destination, false);
	return 0;
}

/* Return true if a packet has the key of a service flow's entry without belonging to that flow: it
 * comes from a frontend, it bypassed the frontend, or one of the addresses has a new owner. */
static __always_inline bool collides_with_service(const struct packet *packet,
						  const struct ct_entry *known,
						  const struct ct_entry *old)
{
	if (known && known->role & CT_SERVICE)
		return true;
	return old ? !old->role != !packet->translation : packet->translation & CT_BACKEND;
}

/* Return true if a packet continues the flow of an entry, instead of opening a new one. */
static __always_inline bool continues_flow(const struct pipeline *state, struct ct_entry *known)
{
	return !is_host_nat_entry(known) && !is_reopening(known, &state->packet, state->ct.from) &&
	       !has_new_owner(&state->packet, known, state->ct.from, &state->decision) &&
	       !has_left_router(&state->decision.source, known, state->ct.from);
}

/* Return true if a flow's responder is a local pod that sends through the host's stack. Only an
 * initiator may, because the policy of a pod behind the host is not evaluated. */
static __always_inline bool replies_through_host(const struct pipeline *state,
						 const struct ct_entry *old)
{
	const struct location *source = &state->decision.source;

	return source->endpoint && !source->ifindex && old->initiator != state->ct.from;
}

/* Return true if a reply has bypassed its flow's egress gateway, or if a gateway's packet is no
 * such reply. `old` is NULL for a new flow. */
__noinline bool breaks_egress_path(const struct pipeline *state, const struct ct_entry *old)
{
	if (!state)
		return true;
	if (old && is_egress_flow(old) && old->initiator != state->ct.from &&
	    is_external_identity(state->decision.source.identity))
		return !is_egress_reply(&state->packet);
	return is_egress_reply(&state->packet);
}

/* Account the packet to the entry of an allowed flow, before the entry is stored. */
static __always_inline void account_allowed(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet = &state->packet;
	struct ct_entry *entry = &state->new_entry;
	struct ct_side *side = side_of(entry, state->ct.from);

	if (entry->state & CT_CARE || packet->tcp_flags & (TCP_FIN | TCP_RST))
		track_packet_teardown(packet, entry, state->ct.from);
	if (entry->role & CT_LOADED && is_closed(entry))
		release_load(packet, entry);
	if (ct_account(entry, side, packet->tcp_flags, packet->acknowledged, ctx->len) &&
	    !state->event)
		state->event = EVENT_TRACE;
	side->traced = entry->last_seen; /* the verdict event counts as a trace */
	state->next_hop = next_hop_of(side);
	state->is_from_router = is_router_side(side);
	state->info.next_hop = state->next_hop.kind;
	state->is_withheld = state->info.is_reply && is_broken_flow(entry);
}

/* Copy the state of a flow's previous entry into `decision`. A TCP connection keeps CT_DNS, because
 * it cannot leave the DNS proxy. */
static __always_inline void restore_state(struct decision *decision, const struct packet *packet,
					  const struct ct_entry *old)
{
	decision->is_known = true;
	decision->was_allowed = !(old->state & CT_DENIED);
	restore_proxy(&decision->proxy, old);
	decision->state =
	    old->state & ~(packet->protocol == IPPROTO_TCP ? CT_DENIED : CT_DENIED | CT_DNS);
	if (!old->role)
		decision->name = *(const struct flow_name *)&old->twin.address;
}

/* Complete the decision and the event of a known flow from its previous entry. */
static __always_inline void restore_flow(struct pipeline *state, const struct ct_entry *old)
{
	const struct packet *packet = &state->packet;
	struct decision *decision = &state->decision;

	restore_remote(&decision->destination, &packet->destination, old, !state->ct.from);
	restore_state(decision, packet, old);
	state->info.identity[1] = decision->destination.identity;
	state->info.is_reply = old->initiator != state->ct.from;
	if (decision->proxy.home)
		restore_move(&decision->proxy, packet, state->info.is_reply);
}

/* Return true if a flow's slot was reused for another flow while its entry was read. */
static __always_inline bool was_reused(const struct pipeline *state, const struct ct_entry *old)
{
	cpu_barrier(); /* `old` is read before the lookup */
	return lookup_flow(&state->packet, &state->ct.key) != old;
}

/* Return true if an end of a proxied connection that was active in the last 3 s has another
 * identity. Policy may allow that identity in a moment, so a denial must not end the connection.
 * Its entry stays stale, and forwards nothing. */
__noinline bool may_be_relabelling(const struct pipeline *state, const struct ct_entry *old)
{
	return state && old && state->decision.proxy.home &&
	       coarse_now() - old->last_seen < 3 * ticks_per_second &&
	       (identity_of(old, state->ct.from) != state->decision.source.identity ||
		identity_of(old, !state->ct.from) != state->decision.destination.identity);
}

/* Mark the entry of a known flow as denied by `verdict`. */
static __always_inline void mark_denied(struct ct_entry *entry, const struct event_info *info,
					int verdict)
{
	entry->state |= CT_DENIED;
	entry->reason = -verdict;
	entry->direction = info->direction;
	entry->cookie = info->cookie;
	entry->last_seen = coarse_now();
}

/* Return true if a connection involves a proxy, which cannot take it over mid-stream. */
static __always_inline bool needs_handshake(const struct proxy_decision *proxy,
					    const struct packet *packet)
{
	return proxy->listener || proxy->is_broken || packet->is_from_envoy;
}

/* Choose the next hops of an evaluated flow, and fill in its entry. */
__noinline int route_entry(struct __sk_buff *ctx, struct pipeline *state,
			   const struct ct_entry *old)
{
	const struct packet *packet;
	struct decision *decision;

	if (!state)
		return 0;
	packet = &state->packet;
	decision = &state->decision;
	/* A tunnelled flow follows a virtual IP to another node. */
	if (must_keep_identity(packet, decision) && !state->info.is_reply &&
	    (!old || next_hop_of(initiator_of(old)).tunnel || may_change_source(packet, old)))
		decision->destination.tunnel = tunnel_to_node(&packet->destination);
	decision->routed_hop =
	    has_routed_end(decision) ? choose_routed_hop(ctx, state, old) : NEXT_HOP_HOST;
	fill_entry(&state->new_entry, packet, &state->ct, old, decision);
	if (has_egress_gateway)
		keep_egress_gateway(&state->new_entry, old);
	if (is_translated_by_node(ctx, packet, &decision->source) && !state->new_entry.role)
		state->new_entry.service = CT_ORIGIN_NODE;
	return 0;
}

/* Evaluate a flow whose ends are located; returns 0 or a verdict. If the flow is allowed or was
 * known, its entry is built in `state->new_entry`, and `decision.store` says how to store it. */
static __always_inline int build_entry(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet = &state->packet;
	struct decision *decision = &state->decision;
	struct ct_entry *entry = &state->new_entry;
	struct ct_lookup *lookup = &state->ct;
	const struct ct_entry *old;
	struct ct_entry *known;
	int verdict;

	known = packet->is_known ? lookup_flow(packet, &lookup->key) : NULL;
	if (intrudes_on_flow(packet, &decision->source, known, lookup->from))
		return -DROP_CT_INVALID;
	old = known && continues_flow(state, known) ? known : NULL;
	if (collides_with_service(packet, known, old) || (old && replies_through_host(state, old)))
		return -DROP_CT_INVALID;
	if (has_egress_gateway && breaks_egress_path(state, old))
		return -DROP_CT_INVALID;
	decision->proxy.is_upstream = packet->is_from_envoy;
	if (old) {
		restore_flow(state, old);
		if (has_lost_node(packet, old, lookup->from, &decision->destination))
			return -DROP_NO_REMOTE_NODE;
	} else if (is_icmp_reply(packet)) {
		return -DROP_CT_INVALID;
	} else if (packet->protocol == IPPROTO_TCP && !is_syn(packet)) {
		decision->state = CT_MIDWAY;
	} else if (packet->hook == HOOK_FROM_POD && ctx->mark == MARK_UPSTREAM) {
		decision->state = CT_DNS | CT_UPSTREAM;
	}
	decision->initiator = state->info.is_reply ? !lookup->from : lookup->from;
	verdict = evaluate_flow(packet, decision, &state->info, &state->saved_info);
	if (decision->state & CT_MIDWAY && needs_handshake(&decision->proxy, packet))
		return -DROP_PROXY_RESET;
	if (verdict && (!old || may_be_relabelling(state, old)))
		return verdict;
	if (!verdict && involves_proxy(&decision->proxy) &&
	    awaits_move(decision, packet, state->info.is_reply))
		return -DROP_PROXY_NOT_READY;
	/* A new backend entry may bring a new service entry, so the quota must admit it again. */
	if (known && !old && packet->translation) {
		delete_flow(packet, &lookup->key, known);
		known = NULL;
	}
	route_entry(ctx, state, old);
	if (involves_proxy(&decision->proxy) && !add_proxy(entry, decision, packet, lookup->from))
		return -DROP_CT_INVALID;
	if (known)
		copy_quota_owner(entry, known);
	else
		set_quota_owner(entry, state->info.endpoint);
	if (!old || old->state & CT_DENIED || !is_same_generation(old, entry))
		state->event = EVENT_VERDICT;
	if (old && was_reused(state, old))
		return -DROP_CT_REUSED;
	decision->store = known ? ENTRY_REPLACE : ENTRY_INSERT;
	if (verdict)
		mark_denied(entry, &state->info, verdict);
	return verdict;
}

/* End a connection under DNS, HTTP or TLS rules that was first seen mid-stream. It gets no entry,
 * because its initiator is unknown. Only the RST of Envoy or of the reset stage passes. */
static __always_inline enum stage reset_midway(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct decision *decision = &state->decision;

	if (!state->packet.is_from_envoy || !(state->packet.tcp_flags & TCP_RST))
		return drop_and_reset(ctx, state, -DROP_PROXY_RESET);
	state->is_untracked = true;
	state->next_hop = next_hop_to(&decision->destination,
				      has_routed_end(decision) ? NEXT_HOP_ROUTE : NEXT_HOP_HOST);
	return STAGE_FORWARD;
}

/* Locate both ends of a packet, evaluate policy, and build the flow's conntrack entry. An ICMP
 * error that reaches this stage is dropped, because it must not open or re-evaluate a flow. */
__noinline enum stage stage_policy(struct __sk_buff *ctx, struct pipeline *state)
{
	struct decision *decision;
	const struct packet *packet;
	int verdict;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	decision = &state->decision;
	if (packet->is_error)
		return conclude(ctx, state, -DROP_CT_INVALID);
	verdict = locate_ends(ctx, packet, &state->ct, decision);
	state->info = (struct event_info){};
	describe_ends(decision, &state->info);
	if (verdict)
		return done(state, drop(ctx, packet, &state->info, verdict));
	if (!decision->source.ifindex && !decision->destination.ifindex) {
		state->next_hop =
		    (struct next_hop){.kind = NEXT_HOP_HOST}; /* no pod, so no policy */
		return packet->hook == HOOK_FROM_OVERLAY ? STAGE_NODEPORT : STAGE_FORWARD;
	}
	/* A known flow's entry stays stale, so the flow resumes when the hold ends. */
	if (is_flow_held(packet, decision))
		return done(state, drop(ctx, packet, &state->info, -DROP_PEER_NOT_READY));
	verdict = build_entry(ctx, state);
	if (decision->store != ENTRY_NONE)
		return STAGE_STORE;
	if (verdict == -DROP_PROXY_RESET)
		return reset_midway(ctx, state);
	if ((verdict == -DROP_POLICY_DENIED || verdict == -DROP_DENIED_BY_RULE) &&
	    !packet->is_known && !decision->depends_on_names)
		cache_denial(ctx, packet, &state->ct, &state->info, -verdict);
	return deny(ctx, state, &state->info, -verdict);
}

/* Store the entry that the policy stage has built. If a denied entry cannot be stored, the old
 * entry stays. It is stale, so it forwards nothing. */
__noinline enum stage stage_store(struct __sk_buff *ctx, struct pipeline *state)
{
	struct ct_entry *entry;
	int verdict;

	if (!state)
		return STAGE_DONE;
	entry = &state->new_entry;
	if (!(entry->state & CT_DENIED))
		account_allowed(ctx, state);
	else if (state->decision.depends_on_names)
		entry->stamp = ~entry->stamp; /* so that each packet is evaluated */
	if (state->decision.store == ENTRY_INSERT)
		verdict = insert_flow(&state->packet, &state->ct.key, entry, true);
	else
		verdict = replace_flow(&state->packet, &state->ct.key, entry) ? -DROP_CT_CREATE : 0;
	if (entry->state & CT_DENIED)
		return drop_denied(ctx, state, entry);
	return verdict ? done(state, drop(ctx, &state->packet, &state->info, verdict))
		       : stage_after_policy(state, entry->state);
}
