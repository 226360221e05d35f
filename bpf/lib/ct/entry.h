/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack entries: lookup, validation of the stored verdict, and accounting.
 *
 * A side is 0 or 1: the position of one end of the flow in its key (maps/conntrack.h). A stamp is
 * the value of the change counter (cilia_change) at which an entry was last validated.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/ct/proxied.h"
#include "lib/lookup/policy.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "lib/table/store.h"
#include "maps/conntrack.h"
#include "maps/policy.h"

/* Return one side of an entry. This uses a branch instead of an array index, because the verifier
 * does not know the bounds of an index that the compiler has computed. */
static __always_inline struct ct_side *side_of(struct ct_entry *entry, __u32 side)
{
	return side ? &entry->side[1] : &entry->side[0];
}

static __always_inline __u32 identity_of(const struct ct_entry *entry, __u32 side)
{
	return side ? entry->identity[1] : entry->identity[0];
}

static __always_inline struct ct_entry *lookup_flow(const struct packet *packet,
						    const struct ct_key *key)
{
	__u32 slot = find_slot(packet->family, key);

	return packet->family == 6 ? entry_at(6, slot) : entry_at(4, slot);
}

/* Replace the conntrack entry of a flow; returns 0 or a negative errno. The old and the new entry
 * both need a slot for a moment, so another flow is evicted if the table is full. */
static __always_inline int replace_flow(const struct packet *packet, const struct ct_key *key,
					const struct ct_entry *entry)
{
	return store_entry(packet->family, key, entry, STORE_REPLACES | STORE_EVICTS);
}

/* Read the change counter of an address, before any state that the caller reads next. */
static __always_inline __u32 address_changes(__u32 bucket)
{
	__u32 *changes = bpf_map_lookup_elem(&cilia_addresses, &bucket);
	__u32 count = changes ? *(volatile __u32 *)changes : 0;

	cpu_barrier();
	return count;
}

/* Compute the generation of a flow: the policy revisions of its local sides plus `changes`, the
 * number of times that its addresses changed owner. All terms only grow, so an equal sum means that
 * nothing has changed.
 *
 * `slot` has the policy slot of each side, or 0 for a side that is not local. The policy versions
 * are written to `low` and `high`. Returns 0, which is never a valid generation, if a local side
 * has no enforced policy. */
static __always_inline __u32 generation_of(const __u16 *slot, __u32 changes,
					   struct policy_version *low, struct policy_version *high)
{
	__u32 epoch = policy_epoch(), sum = changes;

	if (slot[0]) {
		if (!version_at(slot[0], epoch, low))
			return 0;
		sum += low->revision;
	}
	if (slot[1]) {
		if (!version_at(slot[1], epoch, high))
			return 0;
		sum += high->revision;
	}
	return sum ? sum : 1;
}

static __always_inline __u32 read_change_counter(void)
{
	__u32 zero = 0, *counter = bpf_map_lookup_elem(&cilia_change, &zero);

	return counter ? *(volatile __u32 *)counter : CHANGE_UNDER_WAY;
}

/* Read the change counter for make_stamp(), before any state that the caller validates next. A
 * caller that only compares a stamp needs no such order. */
static __always_inline __u32 begin_validation(void)
{
	__u32 counter = read_change_counter();

	cpu_barrier();
	return counter;
}

/* Return the stamp for an entry that was validated at change counter `counter`. `tag` is the tag of
 * its key. If a change was in progress at that time, the stamp never matches the counter. */
static __always_inline __u32 make_stamp(__u32 counter, __u32 tag)
{
	return (counter & ~CHANGE_UNDER_WAY) ^ tag;
}

/* Return true if the change counter is the same as when an entry was stamped, and the entry belongs
 * to the key with this tag. */
static __always_inline bool is_stamp_valid(__u32 stamp, __u32 counter, __u32 tag)
{
	return stamp == (counter ^ tag);
}

/* Return true if a flow's generation is the same as when the flow was allowed, and the entry still
 * belongs to the key with this tag. The entry is then stamped with `counter`, which the caller must
 * have read before this call. Removing the policy of a local side counts as a change. */
__noinline bool revalidate(struct ct_entry *entry, __u32 generation, __u32 tag, __u32 counter)
{
	struct policy_version low, high;
	__u32 changes;

	if (!entry)
		return false;
	changes = address_changes(entry->bucket[0]) + address_changes(entry->bucket[1]);
	if (generation != (generation_of(entry->policy_slot, changes, &low, &high) ^ tag))
		return false;
	entry->stamp = make_stamp(counter, tag);
	return true;
}

static __always_inline bool is_closed(const struct ct_entry *entry)
{
	return entry->state & CT_RESET || (entry->state & CT_ENDED) == CT_ENDED;
}

/* Return true if a packet is a SYN that starts a new connection in place of the known one. That is
 * the case if the known connection is closed or broken, if it was first seen mid-stream so that its
 * initiator is unknown, or if its responder sends the SYN. The last rule does not apply to a denied
 * flow, so that the responder cannot lift the denial. */
static __always_inline bool is_reopening(const struct ct_entry *entry, const struct packet *packet,
					 __u32 from)
{
	if (!is_syn(packet))
		return false;
	return is_closed(entry) || entry->state & CT_MIDWAY || is_broken_flow(entry) ||
	       (entry->initiator != from && !(entry->state & CT_DENIED));
}

static __always_inline bool is_trace_due(const struct ct_side *side, __u32 now)
{
	__u32 ticks = trace_ticks;

	return ticks && now - side->traced >= ticks;
}

/* Add a packet to the counters and TCP state of a side; returns the TCP flags that this side sends
 * for the first time. The updates are not atomic. Two CPUs that handle the same direction of a flow
 * may lose a count, or the TCP flags of one packet. */
static __always_inline __u8 ct_add(struct ct_entry *entry, struct ct_side *side, __u8 tcp_flags,
				   __be32 acknowledged, __u32 bytes, __u32 now)
{
	__u32 known = side->tcp_flags, all = known | tcp_flags;

	barrier_var(all); /* or the compiler tests the new bits, which takes more instructions */
	side->packets++;
	side->bytes += bytes;
	if (unlikely(all != known))
		side->tcp_flags = all;
	if (tcp_flags & TCP_ACK)
		side->acknowledged = bpf_ntohl(acknowledged);
	if (unlikely(entry->last_seen != now))
		entry->last_seen = now;
	return all ^ known;
}

/* Account a packet to its side; returns true if a trace event is due. It is due when the side sends
 * one of TCP_CONTROL_FLAGS for the first time, or `trace_ticks` after the side's last trace. */
static __always_inline bool ct_account(struct ct_entry *entry, struct ct_side *side, __u8 tcp_flags,
				       __be32 acknowledged, __u32 bytes)
{
	__u32 now = coarse_now();
	__u8 fresh = ct_add(entry, side, tcp_flags, acknowledged, bytes, now);

	if (!trace_ticks || (!(fresh & TCP_CONTROL_FLAGS) && !is_trace_due(side, now)))
		return false;
	side->traced = now;
	return true;
}
