/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Fronts of pods' flows to services (lib/twin.h), written after a packet has passed the long way.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/balance.h"
#include "lib/decide.h"
#include "lib/quota.h"
#include "lib/twin.h"

/* Tell whether a front leads where its back does. */
static __always_inline bool has_way_of(struct ct_entry *front, struct ct_entry *back)
{
	const struct ct_side *one = side_of(front, front->initiator),
			     *other = side_of(back, back->initiator);

	return one->source_ifindex == other->source_ifindex && one->ifindex == other->ifindex &&
	       one->tunnel == other->tunnel && one->is_queued == other->is_queued &&
	       *(const __u32 *)one->mac == *(const __u32 *)other->mac &&
	       *(const __u16 *)(one->mac + 4) == *(const __u16 *)(other->mac + 4) &&
	       identity_of(front, front->initiator) == identity_of(back, back->initiator);
}

/* Let a front stand in for its back, unless that has a handshake or an ending to follow. Nothing is
 * written that leads a packet, or the entry might be another's by now (see tag_of). */
static __always_inline void renew_front(const struct packet *packet, struct ct_entry *front,
					struct ct_entry *back, __u32 stamp)
{
	const struct ct_side *latest = side_of(back, back->initiator);
	struct ct_side *side = side_of(front, front->initiator);
	bool is_opening = packet->protocol == IPPROTO_TCP && !(latest->tcp_flags & TCP_ACK);
	__u32 now = coarse_now();

	side->packets = latest->packets;
	side->bytes = latest->bytes;
	side->traced = latest->traced;
	side->tcp_flags = latest->tcp_flags;
	side->acknowledged = latest->acknowledged;
	front->last_seen = now;
	front->started =
	    is_opening || back->state & CT_CARE || is_closed(back) ? now - ticks_per_second : now;
	front->stamp = stamp;
}

static __always_inline void fill_front(const struct packet *packet, struct ct_entry *front,
				       struct ct_entry *back, __u32 from)
{
	__u32 client = identity_of(back, back->initiator),
	      backend = identity_of(back, !back->initiator);

	__builtin_memset(front, 0, sizeof(*front));
	front->role = packet->translation;
	front->twin = back_twin(packet);
	front->initiator = from;
	front->identity[0] = from ? backend : client;
	front->identity[1] = from ? client : backend;
	*side_of(front, from) = *side_of(back, back->initiator);
	keep_charge(front, back);
}

/* Enter a new front, charged as its back is, which the quota has admitted. Of two CPUs with first
 * packets the earlier one's stays; the other's back still translates its answer. */
static __always_inline void enter_front(const struct packet *packet, const union ct_key *key,
					struct ct_entry *front)
{
	__u32 ipv6 = packet->family == 6;
	struct flow_account *account = flow_account();
	struct flow_share *share = flow_share_of(front, ipv6);

	if (!account || !share)
		return;
	front->born = account->sweep;
	charge(account, share, ipv6);
	enter_charged(packet, key, front);
}

/* Let a choice count, now that its flow has passed. Global, so that the verifier looks at it once.
 */
__noinline int confirm_choice(const struct choice *choice, struct ct_entry *back)
{
	if (!choice || !back)
		return 0;
	if (choice->frontend.affinity_seconds)
		confirm_affinity(choice);
	if (!(choice->frontend.flags & FRONTEND_LEAST_LOADED) || back->role & CT_LOADED ||
	    is_closed(back))
		return 0;
	back->service = choice->backend.service;
	back->role |= CT_LOADED;
	add_load(&choice->backend, 1);
	return 0;
}

/* Bring the front of the visit up to date with its back, whose key is in the room. Global, so that
 * the verifier looks at it once. */
__noinline int keep_front(const struct packet *packet)
{
	struct scratch *room = scratch();
	struct ct_entry *front, *back;
	const union ct_key *key;
	struct ct_twin twin;
	__u32 tag, generation;

	if (!packet || !room)
		return 0;
	key = (union ct_key *)&room->visit.front;
	tag = tag_of(packet->family, key);
	front = room->visit.has_front ? lookup_flow(packet, key) : NULL;
	back = lookup_flow(packet, (union ct_key *)&room->key);
	generation = back ? *(volatile __u32 *)&back->generation : 0;
	twin = front_twin(packet);
	if (!has_twin(back, CT_BACK, &twin)) {
		if (front)
			forget_flow(packet, key, front);
		return 0;
	}
	if (room->visit.is_chosen)
		confirm_choice(&room->visit.choice, back);
	twin = back_twin(packet);
	if (has_twin(front, CT_FRONT, &twin) && has_way_of(front, back)) {
		renew_front(packet, front, back, stamp_of(room->visit.word, tag));
		return 0;
	}
	fill_front(packet, &room->entry, back, room->visit.from);
	renew_front(packet, &room->entry, back, stamp_of(room->visit.word, tag));
	room->entry.generation = tag;
	barrier();
	if (back->generation !=
	    generation) /* it was replaced while it was read: only the backend counts */
		room->entry.started -= ticks_per_second;
	if (!front) {
		enter_front(packet, key, &room->entry);
		return 0;
	}
	keep_charge(&room->entry, front);
	return replace_flow(packet, key, &room->entry);
}
