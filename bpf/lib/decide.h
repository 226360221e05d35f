/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Slow path: the first packet of a flow, and the next one after something has changed.
 *
 * Both local ends' policies are consulted at once, and both directions are written into the flow,
 * so that replies need no policy. A flow that is decided anew is decided in the direction of its
 * initiator, whichever end sent the packet. One that is denied then stays known, and with it its
 * initiator: else the next segment of its responder would begin it the other way round, which
 * policy may allow, and what is denied would pass as the answer.
 *
 * TCP that isn't known and doesn't begin by SYN may have been begun by either end. It passes if
 * both might have, and whoever it was, no rule is broken.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/errno.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/conntrack.h"
#include "lib/count.h"
#include "lib/cursor.h"
#include "lib/decision.h"
#include "lib/drop.h"
#include "lib/ending.h"
#include "lib/ends.h"
#include "lib/event.h"
#include "lib/external/guest.h"
#include "lib/forward.h"
#include "lib/locate.h"
#include "lib/plain.h"
#include "lib/policy.h"
#include "lib/precedent.h"
#include "lib/quota.h"
#include "lib/twin.h"

/* Consult the policy of one local end about the other. */
static __always_inline int consult_end(struct decision *decision, const struct location *local,
				       const struct location *peer)
{
	struct policy_query *query = &decision->query;
	struct policy_answer *answer = &decision->answer;

	__builtin_memset(answer, 0, sizeof(*answer));
	query->slot = local->policy_slot;
	query->identity = peer->identity;
	query->is_audited = local->flags & ENDPOINT_AUDIT;
	decision->findings.direction = query->direction;
	consult_policy(query, answer);
	decision->findings.cookie = answer->cookie;
	decision->findings.audited |= answer->audited;
	return answer->verdict;
}

/* Consult the policies of both ends; returns 0 or a verdict. Of the generation each part is read
 * before what it stands for, the changes of addresses before the ends are located: what changes in
 * between makes the flow stale at its next packet. */
static __always_inline int consult_ends(struct decision *decision, const struct packet *packet,
					const struct location *initiator,
					const struct location *responder, __be16 port)
{
	struct policy_query *query = &decision->query;
	__u16 slot[2] = {initiator->policy_slot, responder->policy_slot};
	struct policy_version egress = {}, ingress = {};
	int verdict;

	query->protocol = packet->protocol;
	query->port = port;
	decision->generation = generation_of(slot, decision->changes, &egress, &ingress);
	decision->findings.direction = POLICY_EGRESS;
	if (initiator->ifindex && !egress.revision)
		return -DROP_POLICY_NOT_READY;
	decision->findings.direction = POLICY_INGRESS;
	if (responder->ifindex && !ingress.revision)
		return -DROP_POLICY_NOT_READY;
	if (packet->translation & CT_HAIRPIN) /* a pod talks to itself, as by loopback */
		return 0;
	if (initiator->ifindex) {
		query->version = egress;
		query->direction = POLICY_EGRESS;
		verdict = consult_end(decision, initiator, responder);
		if (verdict)
			return verdict;
	}
	if (!responder->ifindex)
		return 0;
	query->version = ingress;
	query->direction = POLICY_INGRESS;
	return consult_end(decision, responder, initiator);
}

static __always_inline void fill_side(struct ct_side *side, const struct location *from,
				      const struct location *to)
{
	side->source_ifindex = from->tunnel ? overlay_ifindex : from->ifindex;
	side->ifindex = to->ifindex;
	side->tunnel = to->tunnel;
	side->is_queued = !!(to->flags & ENDPOINT_QUEUED);
	__builtin_memcpy(side->mac, to->mac, sizeof(side->mac));
}

/* Write both ends into a flow. A function of its own, since the compiler must not know where on the
 * stack they lie: it would choose between the two by arithmetic on pointers that the verifier
 * refuses. */
static __noinline void fill_entry(struct ct_entry *entry, const struct location *low,
				  const struct location *high)
{
	entry->policy_slot[0] = low->policy_slot;
	entry->policy_slot[1] = high->policy_slot;
	entry->identity[0] = low->identity;
	entry->identity[1] = high->identity;
	entry->owner[0] = low->owner;
	entry->owner[1] = high->owner;
	entry->bucket[0] = low->bucket;
	entry->bucket[1] = high->bucket;
	fill_side(&entry->side[0], low, high);
	fill_side(&entry->side[1], high, low);
}

/* Fill in what the ipcache leaves open of the remote end of a flow whose packets came by the
 * tunnel, if its node is still the one that it was: answers go back by that, and a pod that isn't
 * known by its own address is who it was. */
static __always_inline void recall_remote(struct location *end, const struct address *address,
					  const struct ct_entry *former, __u32 side)
{
	const struct ct_side *towards = side ? &former->side[0] : &former->side[1];
	struct resident known = {};

	if (end->ifindex || end->tunnel || !towards->tunnel ||
	    node_behind(address, &known) != towards->tunnel)
		return;
	if (!is_remote_node(known.identity))
		end->identity = identity_of(former, side);
	end->tunnel = towards->tunnel;
}

/* Leave a known flow charged as it was when it was created. */
static __always_inline void keep_charge(struct ct_entry *entry, const struct ct_entry *known)
{
	entry->endpoint = known->endpoint;
	entry->is_outgoing = known->is_outgoing;
	entry->born = known->born;
}

/* Make the entry of a flow that was decided; `former` is what was known of it, or NULL. */
static __always_inline void fill_flow(const struct packet *packet, const union ct_key *key,
				      __u32 from, const struct ct_entry *former,
				      const struct decision *decision, struct ct_entry *entry)
{
	__u32 tag = tag_of(packet->family, key);

	__builtin_memset(entry, 0, sizeof(*entry));
	if (former) {
		entry->side[0] = former->side[0];
		entry->side[1] = former->side[1];
		entry->started = former->started;
		entry->role = former->role;
		entry->twin = former->twin;
		entry->service = former->service;
	} else {
		entry->started = coarse_now();
		if (packet->translation) {
			entry->role = CT_BACK | (packet->translation & CT_SHARED_ROLES);
			entry->twin = front_twin(packet);
		}
	}
	entry->generation = decision->generation ^ tag;
	entry->stamp = stamp_of(decision->word, tag);
	entry->initiator = decision->initiator;
	entry->state = decision->state;
	if (from)
		fill_entry(entry, &decision->destination, &decision->source);
	else
		fill_entry(entry, &decision->source, &decision->destination);
}

/* Enter a flow that wasn't known, unless another CPU has done so meanwhile. Returns 0 or a verdict.
 */
static __always_inline int enter_flow(const struct packet *packet, const union ct_key *key,
				      struct ct_entry *entry)
{
	int verdict = charge_flow(packet, entry), error;

	if (verdict)
		return verdict;
	error = enter_charged(packet, key, entry);
	return !error || error == -EEXIST ? 0 : -DROP_CT_CREATE;
}

/* Let a flow pass from now on. Returns 0 or a verdict. */
static __always_inline int admit_flow(struct __sk_buff *ctx, const struct packet *packet,
				      const union ct_key *key, __u32 from,
				      struct decision *decision, struct ct_entry *entry,
				      bool is_charged)
{
	struct ct_side *side = side_of(entry, from);

	if (needs_care(entry, packet))
		follow_ending(ctx, packet, entry, from);
	if (entry->role & CT_LOADED && is_closed(entry))
		release_load(packet, entry);
	if (ct_account(entry, side, packet->tcp_flags, packet->acknowledged, ctx->len) &&
	    !decision->event)
		decision->event = EVENT_TRACE;
	side->traced = entry->last_seen; /* its verdict is reported */
	if (is_charged)
		return replace_flow(packet, key, entry) ? -DROP_CT_CREATE : 0;
	name_payer(entry, decision->findings.endpoint);
	return enter_flow(packet, key, entry);
}

/* Deny a known flow from now on. If that finds no room, the former entry stays, which isn't current
 * any more. Returns the verdict. */
static __always_inline int deny_flow(const struct packet *packet, const union ct_key *key,
				     const struct decision *decision, struct ct_entry *entry,
				     int verdict)
{
	entry->state |= CT_DENIED;
	entry->reason = -verdict;
	entry->direction = decision->findings.direction;
	entry->cookie = decision->findings.cookie;
	entry->last_seen = coarse_now();
	replace_flow(packet, key, entry);
	return verdict;
}

/* Consult the policies of both ends about a flow that the sender of the packet began, or (a reply)
 * the receiver; returns 0 or a verdict. Global, so that the verifier looks at it once. */
__noinline int consult(struct decision *decision, const struct packet *packet, __u32 is_reply)
{
	const struct location *source, *destination;
	__be16 port;

	if (!decision || !packet)
		return -DROP_POLICY_NOT_READY;
	source = &decision->source;
	destination = &decision->destination;
	port = is_reply ? packet->source_port : packet->destination_port;
	if (is_reply)
		return consult_ends(decision, packet, destination, source, port);
	return consult_ends(decision, packet, source, destination, port);
}

/* Consult them about either way, if nobody knows who began; returns 0 or a verdict. */
static __always_inline int consult_both(struct decision *decision, const struct packet *packet,
					bool is_reply)
{
	int verdict = consult(decision, packet, is_reply);

	if (verdict || !(decision->state & CT_MIDWAY))
		return verdict;
	verdict = consult(decision, packet, !is_reply);
	return verdict == -DROP_POLICY_NOT_READY || !verdict ? verdict : -DROP_CT_MIDWAY;
}

/* Tell whether the address of either end has another owner than the flow had: its packets are none
 * of that flow's, whatever their ports. Who isn't known by its address is believed to be who it
 * was.
 */
static __always_inline bool has_changed_hands(const struct ct_entry *flow, __u32 from,
					      const struct decision *decision)
{
	__u16 source = from ? flow->owner[1] : flow->owner[0];
	__u16 destination = from ? flow->owner[0] : flow->owner[1];

	if (source && decision->source.owner && source != decision->source.owner)
		return true;
	return destination && decision->destination.owner &&
	       destination != decision->destination.owner;
}

/* Flow that a packet goes on with, whose entry is `known`; NULL: none, since it begins anew. */
static __always_inline const struct ct_entry *former_flow(const struct ct_entry *known,
							  const struct packet *packet, __u32 from,
							  const struct decision *decision)
{
	if (!known || is_reopening(known, packet, from) || has_changed_hands(known, from, decision))
		return NULL;
	return known;
}

/* Tell whether a flow was decided on the same: generations are sums, which say so only of the same
 * policies. */
static __always_inline bool is_as_before(const struct ct_entry *former,
					 const struct ct_entry *entry)
{
	return former->generation == entry->generation &&
	       former->policy_slot[0] == entry->policy_slot[0] &&
	       former->policy_slot[1] == entry->policy_slot[1];
}

/* Tell whether a packet has the key of an entry of a service's flow, and is none of that flow's: it
 * comes from a frontend or went past it, or one of the ends is another pod's by now. */
static __always_inline bool is_stray(const struct packet *packet, const struct ct_entry *known,
				     const struct ct_entry *former)
{
	if (known && known->role & CT_FRONT)
		return true;
	return former ? !former->role != !packet->translation : packet->translation & CT_BACK;
}

/* Decide about a flow whose ends are located, and write what becomes of it, made in `entry`, if it
 * is known or passes; returns 0 or a verdict. */
static __always_inline int decide_flow(struct __sk_buff *ctx, const struct packet *packet,
				       const union ct_key *key, __u32 from,
				       struct decision *decision, struct ct_entry *entry)
{
	const struct ct_entry *known = packet->is_known ? lookup_flow(packet, key) : NULL;
	const struct ct_entry *former = former_flow(known, packet, from, decision);
	bool is_reply = former && former->initiator != from;
	int verdict;

	if (is_stray(packet, known, former))
		return -DROP_CT_INVALID;
	if (former) {
		recall_remote(&decision->destination, &packet->destination, former, !from);
		decision->state = former->state & ~CT_DENIED;
		decision->findings.identity[1] = decision->destination.identity;
		decision->is_general = false;
	} else if (is_answer(packet)) {
		return -DROP_CT_INVALID;
	} else if (packet->protocol == IPPROTO_TCP && !is_syn(packet)) {
		decision->state = CT_MIDWAY;
	}
	decision->initiator = is_reply ? !from : from;
	decision->findings.is_reply = is_reply;
	verdict = consult_both(decision, packet, is_reply);
	if (verdict && !former)
		return verdict;
	/* A new back inherits no charge: it may bring one more front, which the quota must admit.
	 */
	if (known && !former && packet->translation) {
		forget_flow(packet, key, known);
		known = NULL;
	}
	fill_flow(packet, key, from, former, decision, entry);
	if (known)
		keep_charge(entry, known);
	if (former && lookup_flow(packet, key) != former)
		return -DROP_CT_REUSED;
	if (verdict)
		return deny_flow(packet, key, decision, entry, verdict);
	if (!former || former->state & CT_DENIED || !is_as_before(former, entry))
		decision->event = EVENT_VERDICT;
	return admit_flow(ctx, packet, key, from, decision, entry, known);
}

static __always_inline void name_ends(struct decision *decision)
{
	struct findings *findings = &decision->findings;

	findings->identity[0] = decision->source.identity;
	findings->identity[1] = decision->destination.identity;
	findings->link = decision->destination.ifindex;
	findings->endpoint[0] = decision->source.endpoint;
	findings->endpoint[1] = decision->destination.endpoint;
}

static __always_inline bool is_denial(int verdict)
{
	return verdict == -DROP_POLICY_DENIED || verdict == -DROP_DENIED_BY_RULE;
}

/* Tell whether a packet between these ends, if it is admitted, speaks for the next that the front
 * path finds like it. A service chooses for each flow, and behind each port of a node there may be
 * another guest. */
static __always_inline bool is_general(const struct packet *packet, const struct decision *decision)
{
	if (packet->hook != HOOK_FROM_POD && packet->hook != HOOK_FROM_OVERLAY)
		return false;
	if (packet->translation || packet->frontend_port || packet->fragment ||
	    packet->offset != plain_offset(packet->family))
		return false;
	return (packet->protocol == IPPROTO_UDP || is_syn(packet)) &&
	       !is_remote_node(decision->source.identity) &&
	       !is_remote_node(decision->destination.identity);
}

/* Report a decision as an `event`, if that isn't 0, and take the packet to its exit; returns a TC
 * action. Global, so that the verifier looks at it once. */
__noinline int conclude(struct __sk_buff *ctx, const struct packet *packet,
			const struct findings *findings, __u32 event, int verdict)
{
	if (!packet || !findings)
		return TC_ACT_SHOT;
	if (verdict < 0)
		return drop_of_flow(ctx, packet, findings, verdict);
	if (event)
		report(ctx, packet, findings, event, 0);
	if (findings->audited)
		count(AUDITED, packet->hook, ctx->len);
	return forwarded(ctx, packet, verdict);
}

/* Decide about a packet whose flow isn't known, isn't current, or came from where it shouldn't;
 * returns a TC action. Its key is in the room. An error is no beginning, and nothing is decided
 * anew on its account.
 *
 * Two CPUs may decide about one flow at the same time: of a new one the earlier entry stays, of a
 * known one the later, and the other packet isn't counted. An answer can't stand as the initiator
 * by that: a known flow keeps its own, nothing answers a SYN or an echo that wasn't let pass
 * before, and of UDP whose two ends begin at the same time each is one.
 *
 * Global, so that the verifier looks at it once, not on each way that leads here. What such a
 * function is given can't be the key of a map before Linux 6.2, so keys are copied. */
__noinline int decide(struct __sk_buff *ctx, const struct packet *packet)
{
	struct scratch *room = scratch();
	struct decision *decision;
	union ct_key *key;
	__u32 from;
	int verdict;

	if (!packet || !room)
		return TC_ACT_SHOT;
	if (packet->is_error)
		return drop(ctx, packet, NULL, -DROP_CT_INVALID);
	key = (union ct_key *)&room->key;
	from = room->from;
	decision = &room->decision;
	__builtin_memset(decision, 0, sizeof(*decision));
	decision->word = room->word;
	verdict = locate_ends(ctx, packet, decision);
	decision->is_general = is_general(packet, decision);
	if (!verdict)
		locate_guest(packet, decision);
	name_ends(decision);
	if (verdict)
		return conclude(ctx, packet, &decision->findings, 0, verdict);
	/* from another node to this host: no pod's policy is concerned */
	if (!decision->source.ifindex && !decision->destination.ifindex) {
		track_fragment(ctx, packet);
		return forwarded(ctx, packet, deliver_to_host(ctx));
	}
	verdict = decide_flow(ctx, packet, key, from, decision, &room->entry);
	if (verdict ? is_denial(verdict) && !packet->is_known : decision->is_general)
		set_precedent(ctx, packet, -verdict);
	if (!verdict)
		verdict =
		    forward(ctx, packet, side_of(&room->entry, from), decision->source.identity);
	return conclude(ctx, packet, &decision->findings, decision->event, verdict);
}
