/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Twins: the two entries of a pod's flow to a service, each of which names the other.
 *
 * The back, between client and backend, is the flow, as any other. The front, between client and
 * frontend, has the backend, and for a second at a time (from `started` on) stands in for the
 * client's side of the back. Either may be gone, or another flow's by now.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/balance.h"
#include "lib/conntrack.h"
#include "lib/quota.h"
#include "lib/translate.h"

#define CT_SHARED_ROLES (CT_MOVED | CT_HAIRPIN | CT_ASIDE)

/* Make the key between a client and the responder of a twin; returns the client's side. Global, so
 * that the verifier looks at it once. */
__noinline int twin_key(union ct_key *key, const struct address *client, const struct ct_twin *twin,
			__u32 protocol)
{
	if (!key || !client || !twin)
		return 0;
	if (is_ipv4(client))
		return ct4_key_between(key, ipv4_of(client), ipv4_of(&twin->address),
				       twin->client_port, twin->port, protocol);
	return ct6_key_between(key, client, &twin->address, twin->client_port, twin->port,
			       protocol);
}

static __always_inline bool has_twin(const struct ct_entry *entry, __u32 role,
				     const struct ct_twin *twin)
{
	return entry && entry->role & role && entry->twin.port == twin->port &&
	       entry->twin.client_port == twin->client_port &&
	       is_same_address(&entry->twin.address, &twin->address);
}

/* Front of a packet that was aimed, as its back names it. */
static __always_inline struct ct_twin front_twin(const struct packet *packet)
{
	return (struct ct_twin){packet->frontend, packet->frontend_port, packet->client_port};
}

/* Back of a packet that was aimed, as its front names it. */
static __always_inline struct ct_twin back_twin(const struct packet *packet)
{
	if (packet->translation & CT_BACK)
		return (struct ct_twin){packet->source, packet->source_port,
					packet->destination_port};
	return (struct ct_twin){packet->destination, packet->destination_port, packet->source_port};
}

static __always_inline bool stands_in(const struct ct_entry *front, __u32 now)
{
	return now - front->started < ticks_per_second;
}

/* Tell a back what its client has sent while the front stood in, which that does no more. */
static __always_inline void fold_front(struct ct_entry *front, struct ct_entry *back)
{
	const struct ct_side *latest = side_of(front, front->initiator);
	struct ct_side *side = side_of(back, back->initiator);

	front->started = coarse_now() - ticks_per_second;
	if (latest->packets <= side->packets)
		return;
	side->packets = latest->packets;
	side->bytes = latest->bytes;
	side->acknowledged = latest->acknowledged;
	side->tcp_flags |= latest->tcp_flags;
}

/* Fold the front of a backend's packet into `back`, or forget it if that is NULL. Global, so that
 * the verifier looks at it once. */
__noinline int settle_front(const struct packet *packet, struct ct_entry *back)
{
	struct scratch *room = scratch();
	struct ct_entry *front;
	struct ct_twin twin;
	union ct_key *key;

	if (!packet || !room)
		return 0;
	key = (union ct_key *)&room->visit.front;
	twin = front_twin(packet);
	twin_key(key, &packet->destination, &twin,
		 packet->protocol | (packet->translation & CT_ASIDE));
	front = lookup_flow(packet, key);
	twin = back_twin(packet);
	if (!has_twin(front, CT_FRONT, &twin))
		return 0;
	if (back)
		fold_front(front, back);
	else
		forget_flow(packet, key, front);
	return 0;
}

/* Take a flow that is over off its backend's load. Two CPUs may both do so; the agent counts anew.
 */
static __noinline void release_load(const struct packet *packet, struct ct_entry *back)
{
	struct ct_twin twin = back_twin(packet);
	struct backend backend = {back->service, twin.address, twin.port, packet->protocol, 0};

	back->role &= ~CT_LOADED;
	add_load(&backend, -1);
}

/* Tell whether a pod's flow of no service goes to what is a frontend by now, and has nothing to
 * lose by beginning anew. Global, so that the verifier looks at it once. */
__noinline int has_missed_frontend(const struct packet *packet, const struct ct_entry *entry,
				   __u32 from)
{
	struct scratch *room = scratch();
	struct frontend_key *to;

	if (!packet || !entry || !room ||
	    !(entry->initiator ? entry->policy_slot[1] : entry->policy_slot[0]) ||
	    entry->side[0].tcp_flags & entry->side[1].tcp_flags & TCP_ACK)
		return false;
	to = &room->visit.choice.to;
	if (entry->initiator == from)
		*to = (struct frontend_key){packet->destination, packet->destination_port,
					    packet->protocol, false};
	else
		*to = (struct frontend_key){packet->source, packet->source_port, packet->protocol,
					    false};
	return find_frontend(&room->visit.choice);
}
