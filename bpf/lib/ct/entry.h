/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Connection tracking: keys of flows, whether what was decided still holds, and accounting.
 *
 * Side: 0 or 1, one of a flow's two ends; which is which tells its key (maps/conntrack.h).
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/lookup/policy.h"
#include "lib/parse/l4.h"
#include "lib/table/search.h"
#include "lib/table/store.h"
#include "maps/conntrack.h"
#include "maps/policy.h"

/* Side of a flow. Written as a choice of two, since the verifier knows no bounds of an index that
 * the compiler has computed. */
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

/* Put an entry in the place of a flow's; returns 0 or a negative errno. Both are there for a
 * moment, so in a full table another flow makes room. */
static __always_inline int replace_flow(const struct packet *packet, const struct ct_key *key,
					const struct ct_entry *entry)
{
	return store_entry(packet->family, key, entry, STORE_REPLACES | STORE_EVICTS);
}

static __always_inline __u32 address_changes(__u32 bucket)
{
	__u32 *changes = bpf_map_lookup_elem(&cilia_addresses, &bucket);

	return changes ? *(volatile __u32 *)changes : 0;
}

/* Make the generation of a flow: the sum of the revisions of its local sides' policies, which are
 * read into `low` and `high`, and of `changes`, how often the owners of its addresses changed. All
 * of them only grow. Returns 0, which no flow's generation is, if a slot has no policy in force;
 * slot 0: that side isn't local. */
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

/* Stamp of an entry that holds at a word of cilia_change; if a change was under way then, one that
 * never holds. */
static __always_inline __u32 make_stamp(__u32 counter, __u32 tag)
{
	return (counter & ~CHANGE_UNDER_WAY) ^ tag;
}

/* Tell whether nothing at all has changed since an entry, of the key with this tag, was stamped. */
static __always_inline bool is_stamp_valid(__u32 stamp, __u32 counter, __u32 tag)
{
	return stamp == (counter ^ tag);
}

/* Tell whether nothing has changed since the flow was let pass, and the entry still is that of the
 * key with this tag; then it is stamped with `word`, read before. A local side whose policy is
 * withdrawn is a change. */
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

/* Tell whether a packet begins a new connection in place of the known one: where that has been
 * closed, or nobody knows who began it, or its responder begins one of its own; but nothing that a
 * responder sends frees a flow that is denied. */
static __always_inline bool is_reopening(const struct ct_entry *entry, const struct packet *packet,
					 __u32 from)
{
	if (!is_syn(packet))
		return false;
	return is_closed(entry) || entry->state & CT_MIDWAY ||
	       (entry->initiator != from && !(entry->state & CT_DENIED));
}

static __always_inline bool is_trace_due(const struct ct_side *side, __u32 now)
{
	__u32 ticks = trace_ticks;

	return ticks && now - side->traced >= ticks;
}

/* Add a packet to what a side has sent; returns the TCP flags that it shows for the first time.
 * Plain adds: two CPUs that carry the same direction of a flow may lose a count, and a TCP flag of
 * one packet. */
static __always_inline __u8 ct_add(struct ct_entry *entry, struct ct_side *side, __u8 tcp_flags,
				   __be32 acknowledged, __u32 bytes, __u32 now)
{
	__u32 known = side->tcp_flags, all = known | tcp_flags;

	barrier_var(all); /* else it is compared the longer way, by the bits that are new */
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

/* Account for a packet; tells whether it is time to trace the flow: its side shows one of
 * TCP_CONTROL_FLAGS for the first time, or was last reported `trace_ticks` ago. */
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
