/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Access to the next hop in a conntrack entry. It is read, written and compared as a whole, so a
 * new member of struct next_hop cannot be forgotten on one path. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <stddef.h>
#include <bpf/bpf_helpers.h>

#include "maps/conntrack.h"
#include "maps/next_hop.h"

#define NEXT_HOP_OFFSET offsetof(struct ct_side, ifindex)

/* In struct ct_side, tcp_flags occupies the padding byte of struct next_hop. */
#define NEXT_HOP_PAD_BITS (0xffULL << 56)
_Static_assert(NEXT_HOP_OFFSET % 8 == 0, "the next hop is copied in words");
_Static_assert(offsetof(struct ct_side, tcp_flags) ==
		   NEXT_HOP_OFFSET + offsetof(struct next_hop, pad),
	       "the next hop ends before tcp_flags");

static __always_inline struct next_hop next_hop_of(const struct ct_side *side)
{
	const __u64 *stored = (const void *)side + NEXT_HOP_OFFSET;
	struct next_hop hop;

	((__u64 *)&hop)[0] = stored[0];
	((__u64 *)&hop)[1] = stored[1] & ~NEXT_HOP_PAD_BITS;
	return hop;
}

/* Store a next hop in an entry that is not in the table yet. Entries in the table are replaced as a
 * whole, so that no CPU reads half a next hop. */
static __always_inline void set_next_hop(struct ct_side *side, struct next_hop hop)
{
	__u64 *stored = (void *)side + NEXT_HOP_OFFSET;

	stored[0] = ((__u64 *)&hop)[0];
	stored[1] = ((__u64 *)&hop)[1] | (stored[1] & NEXT_HOP_PAD_BITS);
}

static __always_inline bool is_same_next_hop(struct next_hop one, struct next_hop other)
{
	return ((__u64 *)&one)[0] == ((__u64 *)&other)[0] &&
	       ((__u64 *)&one)[1] == ((__u64 *)&other)[1];
}

/* Return false if another release wrote the entry with a kind that this one lacks, or with no kind.
 * The flow's next packet is then evaluated again, which stores a known kind. */
static __always_inline bool is_known_next_hop(struct next_hop hop)
{
	return hop.kind != NEXT_HOP_UNKNOWN && hop.kind < NEXT_HOP_KINDS;
}
