/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Reclaiming of idle NAT mappings: the idle time after which a flow can lose its port when none is
 * free, and the eviction queue that keeps each endpoint within its quota. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/nat/mapping.h"
#include "lib/table/search.h"
#include "maps/conntrack.h"
#include "maps/nat.h"

#define DNS_ANSWERED_SECONDS 1 /* every query has had a reply */
#define UNANSWERED_SECONDS   5 /* the usual timeout of a DNS resolver */
#define NODE_ECHO_SECONDS    10
#define OPENING_SECONDS      10 /* the TCP handshake is incomplete */
#define DATAGRAM_SECONDS     30
#define MAX_IDLE_SECONDS     (1 << 20) /* in effect, no limit */
#define MAX_RECLAIMS         16

/* Return the seconds that a flow may be idle before its port can go to a flow that needs one. An
 * established TCP connection keeps its port. */
static __always_inline __u32 idle_seconds(const struct ct_entry *flow, const struct nat_key *reply)
{
	const struct ct_side *asked = flow->initiator ? &flow->side[1] : &flow->side[0];
	const struct ct_side *answered = flow->initiator ? &flow->side[0] : &flow->side[1];

	if (reply->protocol == IPPROTO_TCP) {
		if (is_closed(flow))
			return 0;
		return asked->tcp_flags & answered->tcp_flags & TCP_ACK ? MAX_IDLE_SECONDS
									: OPENING_SECONDS;
	}
	if (!answered->packets)
		return UNANSWERED_SECONDS;
	if (reply->protocol != IPPROTO_UDP)
		return UNANSWERED_SECONDS;
	if (reply->remote_port == bpf_htons(DNS_PORT))
		return answered->packets >= asked->packets ? DNS_ANSWERED_SECONDS
							   : UNANSWERED_SECONDS;
	return DATAGRAM_SECONDS;
}

static __always_inline __s32 idle_ticks(__u32 last_seen)
{
	__s32 idle = coarse_now() - last_seen;

	return idle < 0 ? 0 : idle;
}

/* Return the ticks by which the mapping with this reply key has exceeded its idle time, or -1 if it
 * has not. A mapping without a conntrack entry counts as the oldest. */
__noinline __s32 expired_ticks(const struct nat_key *reply)
{
	const struct nat_entry *entry = reply ? lookup_nat(reply) : NULL;
	const struct ct_entry *flow;
	struct ct_key key = {};
	__s32 expired;
	__be16 port;

	if (!entry)
		return -1;
	if (entry->is_node) {
		expired = idle_ticks(entry->checked) - NODE_ECHO_SECONDS * ticks_per_second;
		return expired < 0 ? -1 : expired;
	}
	port = entry->port;
	if (port == reply->remote_port &&
	    (reply->protocol == IPPROTO_ICMP || reply->protocol == IPPROTO_ICMP6))
		port = OTHER_IDENTIFIER;
	ct_key_between(&key, &entry->address, &reply->remote, port, reply->remote_port,
		       reply->protocol);
	flow = is_ipv4(&reply->remote) ? entry_at(4, find_slot(4, &key))
				       : entry_at(6, find_slot(6, &key));
	if (!flow)
		return MAX_IDLE_SECONDS;
	expired =
	    idle_ticks(flow->last_seen) - (__s32)(idle_seconds(flow, reply) * ticks_per_second);
	return expired < 0 ? -1 : expired;
}

/* Return the number of mappings that count against an endpoint's quota. It can be negative, because
 * CPUs that reclaim at the same time may advance `tail` past `head`. */
static __always_inline __s32 mappings_of(const struct nat_usage *usage)
{
	return usage->head - usage->tail;
}

enum reclaim_outcome {
	RECLAIM_NONE,  /* the endpoint has no mapping */
	RECLAIM_GONE,  /* its oldest mapping was already removed */
	RECLAIM_FREED, /* its oldest mapping was idle and is now removed */
	RECLAIM_KEPT,  /* its oldest mapping is in use and is now the last in the queue */
};

/* Remove an idle mapping, or move it to the end of its endpoint's queue. */
static __always_inline enum reclaim_outcome reclaim_mapping(struct nat_usage *usage,
							    const struct nat_key *key,
							    struct nat_entry *forward,
							    struct nat_turn *turn)
{
	struct nat_key reply_key = *key;
	struct nat_entry *reply;

	flip_nat_key(&reply_key, forward);
	reply = bpf_map_lookup_elem(&cilia_nat, &reply_key);
	if (!reply || reply->number != turn->number || reply->endpoint != turn->endpoint) {
		bpf_map_delete_elem(&cilia_nat, key); /* another mapping has taken its port */
		return RECLAIM_FREED;
	}
	if (expired_ticks(&reply_key) >= 0) {
		remove_mapping(&reply_key);
		return RECLAIM_FREED;
	}
	turn->number = __sync_fetch_and_add(&usage->head, 1);
	forward->number = reply->number = turn->number;
	bpf_map_update_elem(&cilia_nat_turns, turn, key, BPF_ANY);
	return RECLAIM_KEPT;
}

/* Take the first mapping from an endpoint's eviction queue, and remove it if it is idle. The atomic
 * increment of `tail` gives each CPU a different mapping. */
__noinline enum reclaim_outcome reclaim_oldest(__u32 endpoint)
{
	struct nat_usage *usage = bpf_map_lookup_elem(&cilia_nat_usage, &endpoint);
	struct nat_turn turn = {.endpoint = endpoint};
	struct nat_entry *forward;
	const struct nat_key *queued;
	struct nat_key key;

	if (!usage || mappings_of(usage) <= 0)
		return RECLAIM_NONE;
	turn.number = __sync_fetch_and_add(&usage->tail, 1);
	queued = bpf_map_lookup_elem(&cilia_nat_turns, &turn);
	if (!queued)
		return RECLAIM_GONE;
	key = *queued;
	bpf_map_delete_elem(&cilia_nat_turns, &turn);
	forward = bpf_map_lookup_elem(&cilia_nat, &key);
	if (!forward || forward->number != turn.number || forward->endpoint != turn.endpoint)
		return RECLAIM_GONE;
	return reclaim_mapping(usage, &key, forward, &turn);
}

/* Return true if an endpoint may create another mapping.
 *
 * From 7/8 of the quota on, each call examines up to MAX_RECLAIMS mappings of the eviction queue.
 * At that rate the whole queue is examined before the quota is reached. A new mapping is therefore
 * not refused while an idle one could be reclaimed, however many active mappings are ahead of the
 * idle one in the queue. */
static __always_inline bool has_nat_quota(__u32 endpoint)
{
	const struct nat_usage *usage = bpf_map_lookup_elem(&cilia_nat_usage, &endpoint);
	__s32 quota = nat_quota, enough = nat_quota - nat_quota / 8;

	if (!usage || !quota)
		return true;
	for (int i = 0; i < MAX_RECLAIMS && mappings_of(usage) >= enough; i++)
		if (reclaim_oldest(endpoint) == RECLAIM_NONE)
			break;
	return mappings_of(usage) < quota;
}

/* Remove one idle mapping of an endpoint, for use when cilia_nat is full; returns true on
 * success. */
static __always_inline bool free_one_mapping(__u32 endpoint)
{
	for (int i = 0; i < MAX_RECLAIMS; i++) {
		enum reclaim_outcome outcome = reclaim_oldest(endpoint);

		if (outcome == RECLAIM_FREED)
			return true;
		if (outcome == RECLAIM_NONE)
			break;
	}
	return false;
}
