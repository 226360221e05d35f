/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Long way of a pod's packet to a service: the first of a flow, those that open and close it, the
 * next after a change, and one a second. It is aimed at a backend, and then fares as any other. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/back.h"
#include "lib/balance.h"
#include "lib/decide.h"
#include "lib/front.h"
#include "lib/pass.h"
#include "lib/reject.h"

/* Outcomes beside TC actions and UNDECIDED. */
#define AIMED    -3 /* the key of its back is in the room */
#define UNCHOSEN -4

static __always_inline bool may_begin(const struct packet *packet)
{
	return packet->protocol == IPPROTO_UDP ? !packet->is_error : is_syn(packet);
}

/* Look up the front that stands aside for a flow whose key a service's has, or had when it began.
 * Its responder's packets make the same key, and have none. */
static __always_inline struct ct_entry *lookup_aside(const struct packet *packet,
						     struct visit *visit)
{
	struct ct_twin own = {packet->destination, packet->destination_port, packet->source_port};
	struct ct_entry *front;

	twin_key((union ct_key *)&visit->front, &packet->source, &own, packet->protocol | CT_ASIDE);
	front = lookup_flow(packet, (union ct_key *)&visit->front);
	return front && front->initiator == visit->from ? front : NULL;
}

/* Begin a visit with what its front says, if it has one; false if the packet is of another kind of
 * flow. Global, as are those below, so that the verifier looks at each once. */
__noinline int begin_visit(const struct packet *packet, __u32 ifindex)
{
	struct scratch *room = scratch();
	struct ct_entry *entry;
	struct visit *visit;
	__u32 tag;

	if (!packet || !room)
		return false;
	visit = &room->visit;
	visit->aside = visit->has_front = visit->is_stamped = visit->is_chosen = 0;
	visit->from = room->from;
	visit->word = room->word;
	entry = packet->is_known ? lookup_flow(packet, (union ct_key *)&room->key) : NULL;
	if (!entry) {
		entry = may_begin(packet) ? NULL : lookup_aside(packet, visit);
		if (entry)
			visit->aside = CT_ASIDE;
	} else if (is_reopening(entry, packet, room->from)) {
		entry = NULL;
	} else if (!entry->role || entry->initiator != room->from) {
		return false;
	} else if (entry->role & CT_BACK) {
		if (packet->protocol == IPPROTO_UDP &&
		    side_of(entry, room->from)->source_ifindex == ifindex)
			entry->last_seen = coarse_now(); /* nothing else leads to the front */
		visit->aside = CT_ASIDE;
		entry = lookup_aside(packet, visit);
	}
	if (!visit->aside)
		visit->front = room->key;
	if (!entry)
		return visit->aside ? may_begin(packet) : !packet->is_error;
	tag = tag_of(packet->family, (union ct_key *)&visit->front);
	visit->choice.backend.address = entry->twin.address;
	visit->choice.backend.port = entry->twin.port;
	visit->client_port = entry->twin.client_port;
	visit->is_stamped = is_stamped(entry->stamp, visit->word, tag);
	barrier();
	visit->has_front = entry->generation == tag;
	return visit->has_front;
}

/* Drop a packet that gets no backend, and tell the client so if it `rejects`, whatever its policy
 * says; returns a TC action. */
__noinline int refuse_pod(struct __sk_buff *ctx, struct packet *packet, int verdict, __u32 rejects)
{
	struct findings findings = {.direction = POLICY_EGRESS};
	const struct scratch *room = scratch();

	if (!packet || !room)
		return TC_ACT_SHOT;
	findings.identity[0] = room->decision.source.identity;
	findings.endpoint[0] = room->decision.source.endpoint;
	packet->frontend = packet->destination;
	packet->frontend_port = packet->destination_port;
	drop(ctx, packet, &findings, verdict);
	return rejects && reject(ctx, packet) ? bpf_redirect_peer(ctx->ifindex, 0) : TC_ACT_SHOT;
}

static __always_inline int aim_at_chosen(struct packet *packet, const struct visit *visit,
					 int holder)
{
	struct ct_twin twin = chosen_twin(visit);
	__u32 role = CT_FRONT | visit->aside;

	if (twin.client_port != packet->source_port)
		role |= is_hairpin(&visit->choice) ? CT_MOVED | CT_HAIRPIN : CT_MOVED;
	aim_at_backend(packet, &twin, role);
	packet->is_known = holder != BACK_FREE;
	return AIMED;
}

/* Go on with the backend that the front has, if that `is_kept`; returns AIMED, UNCHOSEN or a TC
 * action. A connection that can't is reset, for as long as its front is there. */
__noinline int resume_visit(struct __sk_buff *ctx, struct packet *packet, __u32 is_kept)
{
	struct scratch *room = scratch();
	int holder = probe_back(packet);
	struct ct_entry *front, *back;

	if (!packet || !room)
		return TC_ACT_SHOT;
	front = lookup_flow(packet, (union ct_key *)&room->visit.front);
	back = holder == BACK_OWN ? lookup_flow(packet, (union ct_key *)&room->key) : NULL;
	barrier_var(back);
	if (back) {
		if (front)
			fold_front(front, back);
		if (!is_kept && packet->protocol == IPPROTO_TCP)
			back->state |= CT_RESET;
	}
	if (is_syn(packet) && (!back || back->state)) /* else it is sent once more */
		return UNCHOSEN;
	if (is_kept && holder != BACK_TAKEN)
		return aim_at_chosen(packet, &room->visit, holder);
	return may_begin(packet) ? UNCHOSEN : refuse_pod(ctx, packet, -DROP_NO_BACKEND, true);
}

/* Give a flow a backend; returns AIMED or a TC action. */
__noinline int choose_for_visit(struct __sk_buff *ctx, struct packet *packet)
{
	struct scratch *room = scratch();
	struct choice *choice;
	int verdict, holder;

	if (!packet || !room)
		return TC_ACT_SHOT;
	choice = &room->visit.choice;
	if (room->visit.aside) {
		choice->backend.address = packet->destination;
		choice->backend.port = packet->destination_port;
	} else if (may_begin(packet) || !recover_back(packet, choice->frontend.count)) {
		verdict = choose_backend(choice);
		if (verdict)
			return refuse_pod(ctx, packet, verdict,
					  choice->frontend.flags & FRONTEND_REJECTS);
		room->visit.is_chosen = true;
	}
	holder = find_port(packet);
	if (holder != BACK_OWN && !may_begin(packet)) /* a connection that is forgotten */
		return refuse_pod(ctx, packet, -DROP_NO_BACKEND, true);
	if (holder == BACK_TAKEN)
		return refuse_pod(ctx, packet, -DROP_NAT_NO_PORT, false);
	return aim_at_chosen(packet, &room->visit, holder);
}

/* Forget the entry that a packet names, and leave the packet as one of no known flow. */
static __noinline void forget_named(struct packet *packet, struct scratch *room)
{
	const struct ct_entry *entry = lookup_flow(packet, (union ct_key *)&room->visit.front);

	if (entry)
		forget_flow(packet, (union ct_key *)&room->visit.front, entry);
	room->key = room->visit.front;
	room->from = room->visit.from;
	packet->is_known = false;
}

/* Aim a packet that pass_known() has left at a backend; returns AIMED, a TC action, or UNDECIDED if
 * it is for no service or isn't its sender's. */
__noinline int visit_service(struct __sk_buff *ctx, struct packet *packet)
{
	struct scratch *room = scratch();
	struct visit *visit;
	bool is_served;
	int action;

	if (!packet || !room || packet->translation ||
	    (packet->protocol != IPPROTO_TCP && packet->protocol != IPPROTO_UDP) ||
	    !begin_visit(packet, ctx->ifindex))
		return UNDECIDED;
	visit = &room->visit;
	visit->choice.to = (struct frontend_key){packet->destination, packet->destination_port,
						 packet->protocol, false};
	is_served = visit->aside || (visit->is_stamped && !may_begin(packet)) ||
		    find_frontend(&visit->choice);
	if ((!is_served && !visit->has_front) || locate_sender(ctx, packet, &room->decision.source))
		return UNDECIDED;
	visit->choice.client = packet->source;
	visit->choice.client_port = packet->source_port;
	visit->choice.is_tentative = true;
	if (visit->has_front) {
		action = resume_visit(ctx, packet,
				      visit->aside || visit->is_stamped ||
					  (is_served && keeps_flows(&visit->choice.backend)));
		if (action != UNCHOSEN)
			return action;
	}
	if (!is_served || (packet->is_known && !visit->has_front && !visit->aside))
		forget_named(packet, room);
	return is_served ? choose_for_visit(ctx, packet) : UNDECIDED;
}

/* Drop a packet that was aimed if a precedent denies its backend; tells whether it did. */
static __always_inline bool drop_aimed(struct __sk_buff *ctx, const struct packet *packet)
{
	const struct scratch *room = scratch();

	return room && drop_by_precedent(ctx, packet, (const union ct_key *)&room->key, room->from);
}

/* Pass a packet that a pod sent, to a service or not; returns a TC action. */
static __always_inline int pass_from_pod(struct __sk_buff *ctx, struct packet *packet)
{
	int action = pass_known(ctx, packet, ctx->ifindex);

	if (action == UNDECIDED)
		action = visit_service(ctx, packet);
	if (action != AIMED)
		return action == UNDECIDED ? decide(ctx, packet) : action;
	if (packet->is_known)
		action = pass(ctx, packet, ctx->ifindex);
	else if (packet->translation & CT_HAIRPIN || !drop_aimed(ctx, packet))
		action = decide(ctx, packet);
	else
		return TC_ACT_SHOT;
	if (action != TC_ACT_SHOT)
		keep_front(packet);
	return action;
}
