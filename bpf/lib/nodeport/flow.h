/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookup and state tracking of external flows. This file reads no packet data, so TC and XDP can
 * share it.
 *
 * Two CPUs that process one flow at the same time may lose an update of its state. Either the next
 * packet repeats the update, or the flow keeps its longer lifetime. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/ct/teardown.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/nat.h"

/* Idle time after which a verified flow drops to PRIORITY_LOW (RFC 5382, REQ-5). */
#define VERIFIED_IDLE_SECONDS 8000
#define ACTIVE_IDLE_SECONDS   300
#define ROUTE_SECONDS         1

/* Eviction priority of a flow. When a new flow needs an entry, low priorities are evicted first. */
enum eviction_priority {
	PRIORITY_LOW,    /* closed, half open, without a reply, or idle for a long time */
	PRIORITY_ACTIVE, /* in use, but a client with a forged address can create such a flow */
	PRIORITY_VERIFIED,
};

/* The fields of a packet that affect the state of its flow, in host byte order. */
struct segment {
	__u32 sequence;
	__u32 acknowledged;
	__u8 flags;
};

static __always_inline __u64 *clock_hand(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&cilia_external_hand, &zero);
}

static __always_inline bool has_external_flows(void)
{
	const __u64 *hand = clock_hand();

	return hand && *hand;
}

/* Return true if two keys are equal. Both must be aligned to 8 bytes. The comparison has no
 * branches, so the verifier has only one path to follow.
 *
 * Compare a flow's key after reading its other fields, because the flow's memory may have been
 * reused for another flow meanwhile. */
static __always_inline bool is_same_key(const struct nat_key *one, const struct nat_key *other)
{
	__u64 difference = 0;

	memory_barrier();
	for (int i = 0; i < (int)(sizeof(*one) / sizeof(__u64)); i++)
		difference |= ((const __u64 *)one)[i] ^ ((const __u64 *)other)[i];
	barrier_var(difference);
	return !difference;
}

/* Return the flow that a key refers to, or NULL. */
static __always_inline struct external_flow *lookup_external(const struct nat_key *key)
{
	struct nat_key copy = *key; /* see lookup_nat() */
	const __u32 *number = bpf_map_lookup_elem(&cilia_external_keys, &copy);

	return number ? bpf_map_lookup_elem(&cilia_external, number) : NULL;
}

static __always_inline bool has_idled(const struct external_flow *flow, __u32 seconds)
{
	return (__s32)(coarse_now() - flow->last_seen) >= (__s32)(seconds * ticks_per_second);
}

static __always_inline bool has_closed(const struct external_flow *flow)
{
	return flow->state & EXTERNAL_RESET || (flow->state & EXTERNAL_ENDED) == EXTERNAL_ENDED;
}

/* Return true if the client has sent a FIN, or the connection was reset. Under DSR, the entry node
 * sees no more of the TCP teardown than this. */
static __always_inline bool is_finishing(const struct external_flow *flow)
{
	return flow->state & (EXTERNAL_RESET | EXTERNAL_CLIENT_ENDED);
}

/* Return true if either end has sent a FIN or a RST. A backend that has sent its FIN forgets a
 * silent client without sending another packet. */
static __always_inline bool has_begun_teardown(const struct external_flow *flow)
{
	return flow->state & (EXTERNAL_RESET | EXTERNAL_ENDED);
}

/* Return true if a client's SYN with this sequence number opens another connection than the flow's.
 *
 * A node that sees no replies cannot know whether the backend has reset the connection, so only a
 * retransmitted SYN keeps the flow (but see lib/nodeport/replaced.h). Otherwise a SYN leaves an
 * open connection alone, because it may be forged (RFC 5961, section 4). */
static __always_inline bool is_new_connection(const struct external_flow *flow, __u32 sequence)
{
	bool sees_replies = flow->way != WAY_DSR && flow->state & EXTERNAL_ANSWERED;

	return has_begun_teardown(flow) || (!sees_replies && sequence != flow->sequence);
}

static __always_inline enum eviction_priority priority_of(const struct external_flow *flow)
{
	if (has_closed(flow) || !(flow->state & EXTERNAL_ANSWERED))
		return PRIORITY_LOW;
	if (flow->state & EXTERNAL_BACKEND_ENDED && has_idled(flow, ACTIVE_IDLE_SECONDS))
		/* A backend that has closed times out a silent client without sending a packet. */
		return PRIORITY_LOW;
	if (flow->state & EXTERNAL_PROVEN)
		return has_idled(flow, VERIFIED_IDLE_SECONDS) ? PRIORITY_LOW : PRIORITY_VERIFIED;
	if (flow->outer.protocol == IPPROTO_TCP && flow->way != WAY_DSR)
		return PRIORITY_LOW;
	return has_idled(flow, is_finishing(flow) ? ROUTE_SECONDS : ACTIVE_IDLE_SECONDS)
		   ? PRIORITY_LOW
		   : PRIORITY_ACTIVE;
}

/* Return true if the backend's node may not know a flow yet, or may have evicted it. */
static __always_inline bool may_be_unknown(const struct external_flow *flow)
{
	return flow->outer.protocol != IPPROTO_TCP || priority_of(flow) == PRIORITY_LOW;
}

/* Return true if a cached route may be used. Its other members are read after this check. */
static __always_inline bool is_route_fresh(const struct hop *hop)
{
	bool is_fresh =
	    hop->is_resolved && coarse_now() - hop->checked < ROUTE_SECONDS * ticks_per_second;

	cpu_barrier();
	return is_fresh;
}

static __always_inline void track_backend_packet(struct external_flow *flow,
						 const struct segment *segment)
{
	__u8 state = (flow->state & ~EXTERNAL_RESET) | EXTERNAL_ANSWERED;

	if (segment->flags & TCP_FIN)
		state |= EXTERNAL_BACKEND_ENDED;
	if (segment->flags & TCP_RST) {
		/* The sequence number of a RST is not recorded, because the client chose it. */
		state = flow->state | EXTERNAL_RESET;
	} else {
		flow->sequence = segment->sequence;
		flow->acknowledged = segment->acknowledged;
	}
	if (state != flow->state)
		flow->state = state;
	flow->last_seen = coarse_now();
}

/* Update the state of a flow with a packet from its client. On a verified flow whose backend has
 * not closed, a FIN or RST counts only if its sequence or acknowledgement number is within
 * SEQUENCE_WINDOW, as in lib/ct/teardown.h. */
static __always_inline void track_client_packet(struct external_flow *flow,
						const struct segment *segment)
{
	__u8 state = flow->state & ~EXTERNAL_RESET, flags = segment->flags;

	if (flow->way == WAY_DSR) {
		if (state & EXTERNAL_RELAYED && !(flags & TCP_SYN))
			state |= EXTERNAL_ANSWERED;
		state |= EXTERNAL_RELAYED;
	} else if (state & EXTERNAL_ANSWERED && flags & TCP_ACK &&
		   segment->acknowledged - flow->sequence < SEQUENCE_WINDOW) {
		state |= EXTERNAL_PROVEN;
	}
	if (!(state & EXTERNAL_PROVEN) || state & EXTERNAL_BACKEND_ENDED ||
	    segment->sequence - flow->acknowledged < SEQUENCE_WINDOW ||
	    segment->acknowledged - flow->sequence < SEQUENCE_WINDOW)
		state |= (flags & TCP_RST ? EXTERNAL_RESET : 0) |
			 (flags & TCP_FIN ? EXTERNAL_CLIENT_ENDED : 0);
	if (state != flow->state)
		flow->state = state;
	flow->last_seen = coarse_now();
}
