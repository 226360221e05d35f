/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Exits of the general path. Every packet is counted, and a dropped packet also emits an event. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/count.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/parse/icmp.h"
#include "lib/trace/event.h"
#include "maps/event.h"
#include "maps/metrics.h"

/* Count a dropped packet and emit its event; returns TC_ACT_SHOT. `verdict` is the negated drop
 * reason. `info` is NULL if the packet's source and destination have not been located. IPv6
 * autoconfiguration messages do not count as drops, because every new link sends them. */
__noinline int drop(struct __sk_buff *ctx, const struct packet *packet,
		    const struct event_info *info, int verdict)
{
	int reason = -verdict;

	if (!packet)
		return TC_ACT_SHOT;
	if (reason == DROP_UNKNOWN_ICMP_TYPE && is_autoconfiguration(packet)) {
		count(AUTOCONFIGURATION, packet->hook, ctx->len);
		return TC_ACT_SHOT;
	}
	count(reason, packet->hook, ctx->len);
	emit_event(ctx, packet, info ? info : &NO_EVENT_INFO, EVENT_DROP, reason);
	return TC_ACT_SHOT;
}

/* Count a packet that is not dropped, and return its TC action. */
static __always_inline int forwarded(struct __sk_buff *ctx, const struct packet *packet, int action)
{
	count(FORWARDED, packet->hook, ctx->len);
	return action;
}
