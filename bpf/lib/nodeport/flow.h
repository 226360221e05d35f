/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* An external flow: how it is found, and what its packets say of it. No frame is read here, so that
 * TC and XDP share it. Two CPUs that carry one flow at the same time may lose a change of its
 * state, which the next packet makes again, or which leaves it the longer lifetime. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/ct/teardown.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/nat.h"

#define VERIFIED_IDLE_SECONDS                                                                      \
	8000 /* for which a flow may idle and keep its worth; RFC 5382, REQ-5 */
#define ACTIVE_IDLE_SECONDS 300
#define ROUTE_SECONDS       1

/* Worth of a flow, where another needs its place. */
enum eviction_priority {
	PRIORITY_LOW,    /* closed, half open, unanswered, or idle for long */
	PRIORITY_ACTIVE, /* in use, but who forges an address can make such a one */
	PRIORITY_VERIFIED,
};

/* Packet as far as the state of its flow depends on it; numbers in host order. */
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

/* Compare keys that lie at multiples of 8 bytes, without a branch that the verifier would follow.
 * Whoever has read a flow does so after it: its memory may have become another's. */
static __always_inline bool is_same_key(const struct nat_key *one, const struct nat_key *other)
{
	__u64 difference = 0;

	barrier();
	for (int i = 0; i < (int)(sizeof(*one) / sizeof(__u64)); i++)
		difference |= ((const __u64 *)one)[i] ^ ((const __u64 *)other)[i];
	barrier_var(difference);
	return !difference;
}

/* Flow to which a key leads; NULL: none. */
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

/* Tell whether a client has sent its last; DSR sees no more of a connection's end. */
static __always_inline bool is_finishing(const struct external_flow *flow)
{
	return flow->state & (EXTERNAL_RESET | EXTERNAL_CLIENT_ENDED);
}

static __always_inline enum eviction_priority priority_of(const struct external_flow *flow)
{
	if (has_closed(flow) || !(flow->state & EXTERNAL_ANSWERED))
		return PRIORITY_LOW;
	if (flow->state & EXTERNAL_BACKEND_ENDED && has_idled(flow, ACTIVE_IDLE_SECONDS))
		return PRIORITY_LOW; /* a backend gives a silent client up without a word */
	if (flow->state & EXTERNAL_PROVEN)
		return has_idled(flow, VERIFIED_IDLE_SECONDS) ? PRIORITY_LOW : PRIORITY_VERIFIED;
	if (flow->outer.protocol == IPPROTO_TCP && flow->way != WAY_DSR)
		return PRIORITY_LOW;
	return has_idled(flow, is_finishing(flow) ? ROUTE_SECONDS : ACTIVE_IDLE_SECONDS)
		   ? PRIORITY_LOW
		   : PRIORITY_ACTIVE;
}

/* Tell whether the backend's node may not know a flow, or not any more. */
static __always_inline bool may_be_unknown(const struct external_flow *flow)
{
	return flow->outer.protocol == IPPROTO_UDP || priority_of(flow) == PRIORITY_LOW;
}

static __always_inline bool is_route_fresh(const struct hop *hop)
{
	return hop->is_resolved && coarse_now() - hop->checked < ROUTE_SECONDS * ticks_per_second;
}

static __always_inline void track_backend_packet(struct external_flow *flow,
						 const struct segment *segment)
{
	__u8 state = (flow->state & ~EXTERNAL_RESET) | EXTERNAL_ANSWERED;

	if (segment->flags & TCP_FIN)
		state |= EXTERNAL_BACKEND_ENDED;
	if (segment->flags & TCP_RST) {
		state = flow->state | EXTERNAL_RESET; /* its number is the client's choice */
	} else {
		flow->sequence = segment->sequence;
		flow->acknowledged = segment->acknowledged;
	}
	if (state != flow->state)
		flow->state = state;
	flow->last_seen = coarse_now();
}

/* Follow what a client sends. The end of a proven flow is believed by its number, as in
 * lib/ct/teardown.h. */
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
