/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Path of a packet through any of the programs: one lookup if its flow is known and current. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/conntrack.h"
#include "lib/decide.h"
#include "lib/drop.h"
#include "lib/ending.h"
#include "lib/event.h"
#include "lib/forward.h"
#include "lib/locate.h"
#include "lib/precedent.h"
#include "lib/twin.h"

/* Tell whether the packet comes from where the flow's packets come from, and its sender is who it
 * was, behind the node to which packets `back` go. What a pod may never send is from nowhere. */
static __always_inline bool is_from(const struct ct_side *side, const struct ct_side *back,
				    __u32 identity, const struct packet *packet,
				    __u32 source_ifindex)
{
	if (side->source_ifindex != source_ifindex)
		return false;
	if (packet->hook == HOOK_FROM_POD)
		return !is_to_tunnel(packet);
	if (packet->hook != HOOK_FROM_OVERLAY)
		return true;
	if (!is_sent_by(packet, back->tunnel))
		return false;
	if (packet->identity == identity)
		return true;
	return packet->identity == IDENTITY_REMOTE_NODE && is_remote_node(identity);
}

/* Outcome of pass_known() beside TC actions: the packet is left to decide(). */
#define UNDECIDED -2

/* Leave a packet to a slower path, with what is known of it in the room. */
static __always_inline int defer(const union ct_key *key, __u32 from, __u32 word)
{
	struct scratch *room = scratch();

	if (!room)
		return TC_ACT_SHOT;
	*(union ct_key *)&room->key = *key;
	room->from = from;
	room->word = word;
	return UNDECIDED;
}

/* Findings that a known flow remembers, about a packet that side `from` sent. */
static __always_inline void recall_findings(struct findings *findings, const struct ct_entry *entry,
					    __u32 from)
{
	findings->identity[0] = identity_of(entry, from);
	findings->identity[1] = identity_of(entry, !from);
	findings->is_reply = entry->initiator != from;
	findings->link = from ? entry->side[1].ifindex : entry->side[0].ifindex;
	findings->cookie = entry->cookie;
	findings->direction = entry->direction;
}

/* Report that an established flow goes on. */
static __noinline void trace(struct __sk_buff *ctx, const struct packet *packet,
			     const struct ct_entry *entry, __u32 from)
{
	struct findings known = {};

	recall_findings(&known, entry, from);
	report(ctx, packet, &known, EVENT_TRACE, 0);
}

/* Drop a packet of a known flow; a function of its own for the room that findings take on the
 * stack. */
static __noinline int drop_known(struct __sk_buff *ctx, const struct packet *packet,
				 const struct ct_entry *entry, __u32 from, int verdict)
{
	struct findings known = {};

	recall_findings(&known, entry, from);
	return drop_of_flow(ctx, packet, &known, verdict);
}

/* Drop a packet of a flow that is denied, and keep the flow. */
static __always_inline int drop_denied(struct __sk_buff *ctx, const struct packet *packet,
				       struct ct_entry *entry, __u32 from)
{
	entry->last_seen = coarse_now();
	return drop_known(ctx, packet, entry, from, -(int)entry->reason);
}

/* Aim a packet by the entry of a service's flow that it names; false if it has to take a slower
 * path. Global, so that the verifier looks at it once. */
__noinline int aim(struct packet *packet, struct ct_entry *entry, __u32 from, __u32 is_trusted)
{
	__u32 now = coarse_now();

	if (!packet || !entry)
		return false;
	if (entry->role & CT_FRONT) {
		if (!is_trusted || entry->initiator != from || packet->tcp_flags & RARE_TCP_FLAGS ||
		    !stands_in(entry, now) || is_trace_due(side_of(entry, from), now))
			return false;
		aim_at_backend(packet, &entry->twin, entry->role);
		return true;
	}
	if (entry->initiator == from)
		return false;
	aim_at_client(packet, entry);
	if (packet->tcp_flags & (TCP_FIN | TCP_RST))
		settle_front(packet, entry);
	return true;
}

static __always_inline bool follow_role(struct packet *packet, struct ct_entry *entry, __u32 from,
					bool is_trusted)
{
	return !entry->role || packet->translation || aim(packet, entry, from, is_trusted);
}

/* Let go of what a closed connection holds. */
static __always_inline void close_flow(const struct packet *packet, const union ct_key *key,
				       struct ct_entry *entry)
{
	if (entry->role & CT_LOADED)
		release_load(packet, entry);
	if (!(packet->tcp_flags & (TCP_SYN | TCP_FIN)) && is_finished(entry) &&
	    forget_closed(packet, key, entry) && packet->translation & CT_BACK)
		settle_front(packet, NULL);
}

/* Account for a packet of a flow that was current at `generation`, and forward it; returns a TC
 * action. */
static __always_inline int pass_current(struct __sk_buff *ctx, const struct packet *packet,
					const union ct_key *key, __u32 from, struct ct_entry *entry,
					__u32 generation)
{
	struct ct_side *side = side_of(entry, from);
	int verdict;

	if (needs_care(entry, packet))
		follow_ending(ctx, packet, entry, from);
	if (ct_account(entry, side, packet->tcp_flags, packet->acknowledged, ctx->len))
		trace(ctx, packet, entry, from);
	verdict = forward(ctx, packet, side, identity_of(entry, from));
	if (*(volatile __u32 *)&entry->generation != generation)
		verdict = -DROP_CT_REUSED;
	if (verdict < 0)
		return drop_known(ctx, packet, entry, from, verdict);
	if (is_closed(entry))
		close_flow(packet, key, entry);
	return forwarded(ctx, packet, verdict);
}

/* Make the key of a packet's flow; returns the side that sent it. One that was aimed at a backend
 * has it in the room. */
static __always_inline __u32 flow_key_of(const struct packet *packet, union ct_key *key)
{
	const struct scratch *room = packet->translation ? scratch() : NULL;

	if (!room)
		return ct_key_of(packet, key);
	*key = *(const union ct_key *)&room->key;
	return room->from;
}

/* Pass a packet of a flow that is known and current; returns a TC action or UNDECIDED. Global, so
 * that the verifier looks at it once, and its stack is free again for decide(). */
__noinline int pass_known(struct __sk_buff *ctx, struct packet *packet, __u32 source_ifindex)
{
	__u32 from, generation, tag, word = change_word();
	struct ct_entry *entry;
	union ct_key key = {};

	if (!packet)
		return TC_ACT_SHOT;
	from = flow_key_of(packet, &key);
	entry = packet->family == 6 ? lookup_in(6, &key) : lookup_in(4, &key);
	if (!entry) {
		packet->is_known = false;
		return drop_by_precedent(ctx, packet, &key, from) ? TC_ACT_SHOT
								  : defer(&key, from, word);
	}
	packet->is_known = true;
	generation = *(volatile __u32 *)&entry->generation;
	tag = tag_of(packet->family, &key);
	if (!is_stamped(entry->stamp, word, tag) && !entry->role && !packet->translation &&
	    has_missed_frontend(packet, entry, from)) {
		if (entry->initiator != from) /* an answer would begin it the other way round */
			return drop(ctx, packet, NULL, -DROP_CT_INVALID);
		forget_flow(packet, &key, entry);
		packet->is_known = false;
		return defer(&key, from, word);
	}
	if (is_reopening(entry, packet, from))
		return defer(&key, from, word);
	if (!is_from(side_of(entry, from), side_of(entry, !from), identity_of(entry, from), packet,
		     source_ifindex)) {
		follow_role(packet, entry, from, false);
		return defer(&key, from, word);
	}
	if (!is_stamped(entry->stamp, word, tag)) {
		if (!follow_role(packet, entry, from, false) || entry->state & CT_DENIED ||
		    !is_current(generation, entry, tag, word))
			return defer(&key, from, word);
	} else if (!follow_role(packet, entry, from, true)) {
		return defer(&key, from, word);
	}
	if (entry->state & CT_DENIED)
		return drop_denied(ctx, packet, entry, from);
	return pass_current(ctx, packet, &key, from, entry, generation);
}

/* Pass a packet of a flow, or decide about it; returns a TC action. `source_ifindex`: as in struct
 * ct_side. */
static __always_inline int pass(struct __sk_buff *ctx, struct packet *packet, __u32 source_ifindex)
{
	int action = pass_known(ctx, packet, source_ifindex);

	return action == UNDECIDED ? decide(ctx, packet) : action;
}
