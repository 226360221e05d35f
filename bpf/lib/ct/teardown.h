/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Ends of TCP connections. Whoever can forge an address can send a RST or a FIN, but not what the
 * other end, which lives here, acknowledges: one is believed by its numbers (as RFC 5961 has it for
 * the ends themselves), and is passed on in any case.
 *
 * Two CPUs that carry one flow at the same time may lose a change of its state: it then keeps its
 * longer lifetime.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/parse/l4.h"
#include "maps/conntrack.h"

/* Longest distance in bytes between a RST or FIN and what the other end has acknowledged: what is
 * on its way. A blind guess hits it once in 32,768 to 65,536 times. */
#define SEQUENCE_WINDOW (1 << 16)

/* Tell whether a packet, or its flow, is of a kind that is rare once a connection is established.
 */
static __always_inline bool needs_teardown_check(const struct ct_entry *entry,
						 const struct packet *packet)
{
	return entry->state & CT_CARE || packet->tcp_flags & TCP_CONTROL_FLAGS;
}

static __always_inline __u8 ended_bit(__u32 side)
{
	return side ? CT_ENDED_1 : CT_ENDED_0;
}

/* State once what `sender` sends to `receiver` may have come to its end. `fin`: the latter's number
 * is known; `acknowledged`: what the receiver has. */
static __always_inline __u8 state_after_fin(__u8 state, __u8 end, __u8 sender_flags, __u32 fin,
					    __u8 receiver_flags, __u32 acknowledged)
{
	if (!(sender_flags & TCP_FIN) || state & end)
		return state;
	if (receiver_flags & TCP_ACK && acknowledged - fin + SEQUENCE_WINDOW < 2 * SEQUENCE_WINDOW)
		return state | end;
	return state | CT_ENDING;
}

/* State of a flow that was reset, or goes on after a RST that was wrongly believed. */
static __always_inline __u8 state_after_reset(__u8 state, __u8 flags, __u32 sequence,
					      const struct ct_side *other)
{
	if (!(flags & TCP_RST))
		return flags ? state & ~CT_RESET : state;
	if (!(other->tcp_flags & TCP_ACK) || sequence - other->acknowledged < SEQUENCE_WINDOW)
		return state | CT_RESET;
	return state;
}

/* Return true if a closed connection expects no more segments: it was reset, or both FINs are
 * acknowledged. is_closed() can be true earlier: two ACKs follow a simultaneous close. */
static __always_inline bool is_finished(const struct ct_entry *entry)
{
	const struct ct_side *side = entry->side;

	return entry->state & CT_RESET || ((__s32)(side[0].acknowledged - side[1].fin) > 0 &&
					   (__s32)(side[1].acknowledged - side[0].fin) > 0);
}

/* Follow what a segment from side `from` says of its connection's end. */
static __always_inline void track_teardown(struct ct_entry *entry, __u32 from, __u8 flags,
					   __u32 sequence, __u32 acknowledged)
{
	struct ct_side *side = side_of(entry, from), *other = side_of(entry, !from);
	__u8 state = state_after_reset(entry->state & ~CT_ENDING, flags, sequence, other);

	if (!(flags & TCP_ACK))
		acknowledged = side->acknowledged;
	if (flags & TCP_FIN && !(state & ended_bit(from)))
		side->fin = sequence;
	flags |= side->tcp_flags;
	state = state_after_fin(state, ended_bit(from), flags, side->fin, other->tcp_flags,
				other->acknowledged);
	state = state_after_fin(state, ended_bit(!from), other->tcp_flags, other->fin, flags,
				acknowledged);
	if (state != entry->state)
		entry->state = state;
}

/* Update the teardown state of an entry with a parsed packet from side `from`. */
__noinline int track_packet_teardown(const struct packet *packet, struct ct_entry *entry,
				     __u32 from)
{
	if (packet && entry)
		track_teardown(entry, from, packet->tcp_flags, bpf_ntohl(packet->sequence),
			       bpf_ntohl(packet->acknowledged));
	return 0;
}
