/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Conntrack entries of the connections that Envoy accepts or opens (maps/http_proxy.h).
 *
 * Envoy may take the place of either end, or of both. Packets towards that end have NEXT_HOP_PROXY,
 * and its side has SOURCE_PROXY. Both keep the flow off the fast path, at no cost to other flows.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/ct/next_hop.h"
#include "maps/conntrack.h"
#include "maps/next_hop.h"

/* Bit of `source_ifindex`: only Envoy may send for this side. */
#define SOURCE_PROXY 0x80000000
/* Bit of `source_ifindex` that no packet has, so each packet of the side is evaluated again. */
#define SOURCE_BROKEN 0x40000000

static __always_inline const struct ct_side *initiator_of(const struct ct_entry *entry)
{
	return entry->initiator ? &entry->side[1] : &entry->side[0];
}

static __always_inline const struct ct_side *responder_of(const struct ct_entry *entry)
{
	return entry->initiator ? &entry->side[0] : &entry->side[1];
}

static __always_inline bool is_proxy_side(const struct ct_side *side)
{
	return side->source_ifindex & SOURCE_PROXY;
}

/* Return the ID of the Envoy listener that an initiator's next hop leads to, or 0. */
static __always_inline __u32 listener_of(const struct next_hop *hop)
{
	return hop->kind == NEXT_HOP_PROXY ? *(const __u32 *)hop->mac : 0;
}

/* Change the kind of a side's next hop. The entry must not be in the table yet. */
static __always_inline void divert_side(struct ct_side *side, __u8 kind, __u32 listener)
{
	struct next_hop hop = next_hop_of(side);

	hop.kind = kind;
	if (kind == NEXT_HOP_PROXY)
		*(__u32 *)hop.mac = listener;
	set_next_hop(side, hop);
}

/* Return true if a connection cannot continue, because it would have to enter Envoy, or cannot
 * get the rules of its new listener. */
static __always_inline bool is_broken_flow(const struct ct_entry *entry)
{
	return next_hop_of(initiator_of(entry)).kind == NEXT_HOP_RESET;
}

/* Return true if a client continues a connection whose SYN Envoy has not answered. With a forged
 * SYN, it could otherwise keep an old connection to a listener that it may no longer use. */
static __always_inline bool skips_handshake(const struct ct_entry *entry,
					    const struct packet *packet, __u32 from)
{
	return entry->initiator == from && !(entry->role & CT_SERVICE) &&
	       !(responder_of(entry)->tcp_flags & TCP_SYN) &&
	       !(packet->tcp_flags & (TCP_SYN | TCP_RST));
}
