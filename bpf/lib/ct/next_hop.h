/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Access to the next hop in a conntrack entry. It is read, written and compared as a whole, so a
 * new member of struct next_hop cannot be forgotten on one path. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "maps/conntrack.h"
#include "maps/next_hop.h"

_Static_assert(sizeof(struct next_hop) == 16, "the three functions below must cover every member");

static __always_inline struct next_hop next_hop_of(const struct ct_side *side)
{
	struct next_hop hop = {.ifindex = side->ifindex,
			       .tunnel = side->tunnel,
			       .is_queued = side->is_queued,
			       .kind = side->kind};

	copy_mac(hop.mac, side->mac);
	return hop;
}

/* Store a next hop in an entry that is not in the table yet. Entries in the table are replaced as a
 * whole, so that no CPU reads half a next hop. */
static __always_inline void set_next_hop(struct ct_side *side, struct next_hop hop)
{
	side->ifindex = hop.ifindex;
	side->tunnel = hop.tunnel;
	copy_mac(side->mac, hop.mac);
	side->is_queued = hop.is_queued;
	side->kind = hop.kind;
}

static __always_inline bool is_same_next_hop(struct next_hop one, struct next_hop other)
{
	return ((__u64 *)&one)[0] == ((__u64 *)&other)[0] &&
	       ((__u64 *)&one)[1] == ((__u64 *)&other)[1];
}

/* Return false if another release wrote the entry with a kind that this one lacks, or with no kind.
 * The flow's next packet is then evaluated again, which stores a known kind. The same holds
 * for an egress gateway after the feature was turned off. */
static __always_inline bool is_known_next_hop(struct next_hop hop)
{
	return hop.kind != NEXT_HOP_UNKNOWN && hop.kind < NEXT_HOP_KINDS &&
	       (has_egress_gateway || hop.kind != NEXT_HOP_EGRESS);
}

/* Return true if only the forward stage can handle a kind of next hop. */
static __always_inline bool is_diverted(__u32 kind)
{
	return kind == NEXT_HOP_PROXY || kind == NEXT_HOP_RESET;
}
