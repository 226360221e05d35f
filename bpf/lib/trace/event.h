/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Verdict, drop and trace events, which go to the agent through the ring buffer cilia_events. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/count.h"
#include "lib/base/likely.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/trace/budget.h"
#include "maps/event.h"
#include "maps/identity.h"
#include "maps/metrics.h"
#include "maps/next_hop.h"

/* The reader is woken by the first event in an empty ring, and then polls until events stop. It is
 * also woken each time the pending bytes cross a multiple of WAKE_BYTES, a power of two. A wake-up
 * costs the sending CPU about 6 us, twenty times the cost of dropping and reporting a packet. */
#define WAKE_BYTES (1 << 16)

/* Event metadata: the fields of an event that do not come from the packet's headers. */
struct event_info {
	__u32 identity[2]; /* identities of the source and the destination */
	__u32 ifindex;     /* device of the pod that the event is about; 0: unknown */
	__u16 endpoint[2]; /* endpoint IDs of the source and the destination; 0: not local */
	__u32 cookie;      /* cookie of the policy that decided; 0: none */
	__u8 direction;    /* enum policy_direction of the policy that decided */
	__u8 audited;
	__u8 is_reply;
	__u8 next_hop;
	__u32 egress_cookie;
	__u8 match[2];
	__u16 pad;
};

/* Metadata of a packet whose source and destination have not been located. It is read-only data to
 * save stack space. Clang 14 would put a constant of 32 bytes into .rodata.cst32, with invalid BTF.
 */
static const struct event_info NO_EVENT_INFO SEC(".rodata") = {};

/* Return the flags for submitting the next event. The event wakes the reader if the pending bytes
 * are 0 or have just crossed a multiple of WAKE_BYTES. Two CPUs that emit at the same time may both
 * see the crossing, or both miss it. After a miss, the reader's next poll or the next multiple
 * delivers the events. */
static __always_inline __u64 wake_flags(void *ring, __u32 event_bytes)
{
	__u64 pending = bpf_ringbuf_query(ring, BPF_RB_AVAIL_DATA);

	if (pending % WAKE_BYTES < event_bytes + BPF_RINGBUF_HDR_SZ)
		return BPF_RB_FORCE_WAKEUP;
	return BPF_RB_NO_WAKEUP;
}

/* Return the device whose budget pays for an event. That is the device of the sending pod, or that
 * of the receiving pod if the sender is not a local pod. */
static __always_inline __u32 budget_ifindex(struct __sk_buff *ctx, __u32 hook, __u32 receiver)
{
	__u32 own = ctx->ifindex;

	/* Without the barrier, the compiler delays the load and selects between two pointers, one
	 * of which points into the context. */
	barrier_var(own);
	return hook == HOOK_FROM_POD || hook == HOOK_TO_POD ? own : receiver;
}

/* Return true if a device's budget allows one more event, and spend it. An event over budget is
 * counted as LIMITED_EVENT. */
static __always_inline bool take_event_budget(__u32 ifindex, __u32 hook)
{
	if (!event_rate || likely(spend_budget(ifindex, hook)))
		return true;
	count(LIMITED_EVENT, hook, sizeof(struct event));
	return false;
}

/* Reserve an event in the ring buffer. If the buffer is full, count a LOST_EVENT and return NULL.
 *
 * The first and last bytes are read so that the CPU fetches their cache lines in parallel. Stores
 * would fetch them one after the other. */
static __always_inline struct event *reserve_event(__u32 hook)
{
	struct event *event = bpf_ringbuf_reserve(&cilia_events, sizeof(*event), 0);

	if (unlikely(!event)) {
		count(LOST_EVENT, hook, sizeof(*event));
		return NULL;
	}
	(void)*(volatile __u8 *)event;
	(void)((volatile __u8 *)event)[sizeof(*event) - 1];
	return event;
}

/* Timestamp an event and submit it. `flags` is the result of wake_flags() from before the event was
 * reserved. */
static __always_inline void submit_event(struct event *event, __u64 flags)
{
	event->time_ns = bpf_ktime_get_ns();
	bpf_ringbuf_submit(event, flags);
}

static __always_inline void fill_packet(struct event *event, const struct packet *packet)
{
	event->family = packet->family;
	event->protocol = packet->protocol;
	event->tcp_flags = packet->tcp_flags;
	event->hook = packet->hook;
	event->icmp_error = packet->is_error * packet->icmp_type;
	event->icmp_code = packet->icmp_code;
	event->next_hop = packet->is_direct * HOP_DIRECT;
	event->port[0] = is_icmp(packet) ? 0 : packet->source_port;
	event->port[1] = is_icmp(packet) ? bpf_htons(packet->icmp_type) : packet->destination_port;
	copy_address(&event->source, &packet->source);
	copy_address(&event->destination, &packet->destination);
	copy_address(&event->frontend, &packet->frontend);
	event->frontend_port = packet->frontend_port;
}

/* Complete an event after fill_packet(). */
static __always_inline void fill_event_info(struct event *event, const struct event_info *info)
{
	event->direction = info->direction;
	event->audited = info->audited;
	event->is_reply = info->is_reply;
	event->identity[0] = info->identity[0];
	event->identity[1] = info->identity[1];
	event->endpoint[0] = info->endpoint[0];
	event->endpoint[1] = info->endpoint[1];
	event->cookie = info->cookie;
	event->egress_cookie = info->egress_cookie;
	*(__u16 *)event->match = *(const __u16 *)info->match;
	event->next_hop |= info->next_hop;
}

/* Set HOP_ENCRYPTED in an event whose other members are filled. A dropped packet never leaves, so
 * only its arrival counts. */
static __always_inline void fill_encrypted(struct event *event, bool was_decrypted)
{
	__u32 kind = event->next_hop & HOP_KIND;

	if ((wireguard_port && was_decrypted) ||
	    (encrypts && event->kind != EVENT_DROP &&
	     (kind == NEXT_HOP_TUNNEL || kind == NEXT_HOP_EGRESS)))
		event->next_hop |= HOP_ENCRYPTED;
}

/* Return true if a flow is a health probe: it has a health endpoint at one end, and no user's pod
 * at the other. */
static __always_inline bool is_health_probe(const __u32 *identity)
{
	return (identity[0] == IDENTITY_HEALTH && !is_allocated(identity[1])) ||
	       (identity[1] == IDENTITY_HEALTH && !is_allocated(identity[0]));
}

/* Emit an event for a packet. If the event is over budget or the ring buffer is full, the event is
 * only counted. A health probe has an event only if it is dropped. */
static __always_inline void emit_event(struct __sk_buff *ctx, const struct packet *packet,
				       const struct event_info *info, __u32 kind, __u32 reason)
{
	struct event *event;
	__u64 flags;

	if (kind != EVENT_DROP && is_health_probe(info->identity))
		return;
	if (!take_event_budget(budget_ifindex(ctx, packet->hook, info->ifindex), packet->hook))
		return;
	flags = wake_flags(&cilia_events, sizeof(*event));
	event = reserve_event(packet->hook);
	if (!event)
		return;
	event->kind = kind;
	event->reason = reason;
	event->length = ctx->len;
	event->ifindex = ctx->ifindex;
	fill_packet(event, packet);
	fill_event_info(event, info);
	fill_encrypted(event, is_decrypted(ctx));
	submit_event(event, flags);
}
