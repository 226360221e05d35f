/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Reports of verdicts, drops and flows that go on, through the ring buffer cilia_events. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/count.h"
#include "lib/base/likely.h"
#include "lib/base/packet.h"
#include "lib/trace/budget.h"
#include "maps/event.h"
#include "maps/metrics.h"

/* Pending bytes at whose multiples the reader is woken; for what is less it comes by itself. A
 * wake-up costs the sender some 6 us, twenty times what dropping a packet and reporting it does
 * otherwise. A power of two. */
#define WAKE_BYTES   (1 << 16)
#define RECORD_BYTES (sizeof(struct event) + BPF_RINGBUF_HDR_SZ)

/* Findings about a packet that its report tells beside its headers. */
struct event_info {
	__u32 identity[2]; /* source's, destination's */
	__u32 ifindex;     /* device of the pod concerned; 0: not known */
	__u16 endpoint[2]; /* ids of those that are local */
	__u32 cookie;      /* deciding policy's; 0: none */
	__u8 direction;    /* enum policy_direction: the side that decided */
	__u8 audited;
	__u8 is_reply;
	__u8 pad;
};

/* Findings about a packet whose ends aren't known; read-only data, since the stack is short. */
static const struct event_info NO_EVENT_INFO = {};

/* Flags of a submission: it wakes the reader if it brings the pending bytes across a multiple of
 * WAKE_BYTES. Two CPUs that report at the same time may both see it crossed, or neither; then the
 * reader comes by itself, or at the next multiple. */
static __always_inline __u64 wake_flags(void)
{
	__u64 pending = bpf_ringbuf_query(&cilia_events, BPF_RB_AVAIL_DATA);

	if (pending >= WAKE_BYTES && pending % WAKE_BYTES < RECORD_BYTES)
		return BPF_RB_FORCE_WAKEUP;
	return BPF_RB_NO_WAKEUP;
}

/* Device of the pod at whose cost a packet is reported: who sends it or, if it comes from
 * elsewhere, is to get it. */
static __always_inline __u32 budget_ifindex(struct __sk_buff *ctx, __u32 hook, __u32 receiver)
{
	__u32 own = ctx->ifindex;

	barrier_var(own); /* else the load is put off, to a pointer that may be either's */
	return hook == HOOK_FROM_POD || hook == HOOK_TO_POD ? own : receiver;
}

/* Tell whether a link may have a report; one that it may not is counted. */
static __always_inline bool take_event_budget(__u32 ifindex, __u32 hook)
{
	if (!event_rate || likely(spend_budget(ifindex, hook)))
		return true;
	count(LIMITED_EVENT, hook, sizeof(struct event));
	return false;
}

/* Take room for a report; NULL if there is none, which is counted. Both of its ends are read: the
 * processor then fetches them at once, and for stores would do so one after the other. */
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

/* Hand a report to the reader; `flags` by wake_flags(), before its room was taken. */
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
	event->port[0] = is_icmp(packet) ? 0 : packet->source_port;
	event->port[1] = is_icmp(packet) ? bpf_htons(packet->icmp_type) : packet->destination_port;
	copy_address(&event->source, &packet->source);
	copy_address(&event->destination, &packet->destination);
	copy_address(&event->frontend, &packet->frontend);
	event->frontend_port = packet->frontend_port;
}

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
}

/* Report a packet; one that finds no room, or is above a limit, is counted instead. */
static __always_inline void emit_event(struct __sk_buff *ctx, const struct packet *packet,
				       const struct event_info *info, __u32 kind, __u32 reason)
{
	struct event *event;
	__u64 flags;

	if (!take_event_budget(budget_ifindex(ctx, packet->hook, info->ifindex), packet->hook))
		return;
	flags = wake_flags();
	event = reserve_event(packet->hook);
	if (!event)
		return;
	event->kind = kind;
	event->reason = reason;
	event->length = ctx->len;
	event->ifindex = ctx->ifindex;
	fill_packet(event, packet);
	fill_event_info(event, info);
	submit_event(event, flags);
}
