/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* TCP teardown. An attacker that spoofs an address can send a RST or FIN, but does not know which
 * sequence number the local end has acknowledged. A RST or FIN therefore closes the conntrack entry
 * only if its sequence number is plausible, as RFC 5961 requires of TCP stacks. The segment is
 * forwarded in either case.
 *
 * Two CPUs that handle one flow at the same time may lose an update of its state. The entry then
 * keeps its longer lifetime.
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

/* Maximum distance in bytes between the sequence number of a RST or FIN and the other end's latest
 * acknowledgement. It allows for data in flight. A blind guess succeeds once in 65,536 tries for a
 * RST, and once in 32,768 for a FIN. */
#define SEQUENCE_WINDOW (1 << 16)

/* Return true if a packet needs teardown tracking: it has SYN, FIN or RST, or its flow is in a
 * CT_CARE state. Both are rare on an established connection. */
static __always_inline bool needs_teardown_check(const struct ct_entry *entry,
						 const struct packet *packet)
{
	return entry->state & CT_CARE || packet->tcp_flags & TCP_CONTROL_FLAGS;
}

static __always_inline __u8 ended_bit(__u32 side)
{
	return side ? CT_ENDED_1 : CT_ENDED_0;
}

/* Return `state` updated for the FIN of one direction, if its sender has sent one. `fin` is the
 * sequence number of that FIN, and `acknowledged` is the receiver's latest acknowledgement. If they
 * are within SEQUENCE_WINDOW of each other, the direction's bit `end` is set. Otherwise CT_ENDING
 * is set, so that later packets repeat the check. */
static __always_inline __u8 state_after_fin(__u8 state, __u8 end, __u8 sender_flags, __u32 fin,
					    __u8 receiver_flags, __u32 acknowledged)
{
	if (!(sender_flags & TCP_FIN) || state & end)
		return state;
	if (receiver_flags & TCP_ACK && acknowledged - fin + SEQUENCE_WINDOW < 2 * SEQUENCE_WINDOW)
		return state | end;
	return state | CT_ENDING;
}

/* Return `state` with CT_RESET updated for a segment. A RST sets the bit if its sequence number is
 * in the window, or if the other end has not acknowledged anything yet. A later segment without RST
 * clears the bit, because it shows that the connection survived the RST. */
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

/* Update the teardown state of an entry with a segment from side `from`. */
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
