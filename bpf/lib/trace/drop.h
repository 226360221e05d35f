/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Exit of every packet that is dropped: counted, reported, and its sender told where that helps. */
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

/* Drop a packet for the reason that `verdict` is the negative of; returns a TC action. `findings`
 * is NULL where the packet's ends aren't known. What every link says when it comes up is counted,
 * but nobody wants to read of it.
 *
 * Global, so that the verifier looks at it once, not on each way that leads here. */
__noinline int drop(struct __sk_buff *ctx, const struct packet *packet,
		    const struct event_info *info, int verdict)
{
	int reason = -verdict;

	if (!packet)
		return TC_ACT_SHOT;
	count(reason, packet->hook, ctx->len);
	if (reason != DROP_UNKNOWN_ICMP_TYPE || !is_autoconfiguration(packet))
		emit_event(ctx, packet, info ? info : &NO_EVENT_INFO, EVENT_DROP, reason);
	return TC_ACT_SHOT;
}

/* Count a packet that is not dropped, and return its TC action. */
static __always_inline int forwarded(struct __sk_buff *ctx, const struct packet *packet, int action)
{
	count(FORWARDED, packet->hook, ctx->len);
	return action;
}
