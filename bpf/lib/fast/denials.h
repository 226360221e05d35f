/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The denial cache on the fast path: a flood of denied packets is dropped without a full parse. */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/copy.h"
#include "lib/base/count.h"
#include "lib/base/likely.h"
#include "lib/base/mark.h"
#include "lib/ct/key.h"
#include "lib/emit/deny.h"
#include "lib/fast/parse.h"
#include "lib/parse/tunnel.h"
#include "lib/policy/denials.h"
#include "lib/table/search.h"
#include "lib/trace/event.h"
#include "maps/event.h"
#include "maps/metrics.h"

/* Emit the drop event of a packet from the template in its denial. */
static __always_inline void emit_denial_event(struct __sk_buff *ctx, const struct denial *denial,
					      const struct fast_packet *fast, __u32 hook)
{
	struct event *event;
	__u64 flags;

	if (!take_event_budget(budget_ifindex(ctx, hook, denial->info.ifindex), hook))
		return;
	flags = wake_flags(&cilia_events, sizeof(*event));
	event = reserve_event(hook);
	if (!event)
		return;
	copy_words(event, &denial->event, sizeof(*event));
	event->tcp_flags = fast->tcp_flags;
	event->length = ctx->len;
	fill_encrypted(event, is_decrypted(ctx));
	submit_event(event, flags);
}

/* Drop the first packet of a flow that matches a denial, unless the flow has a conntrack entry;
 * returns TC_ACT_SHOT or FAST_MISS. */
__noinline int drop_by_denial(struct __sk_buff *ctx, struct denial *denial,
			      const struct fast_packet *fast, __u32 family, __u32 hook)
{
	__be16 port;

	if (!denial || !fast)
		return FAST_MISS;
	if (wants_deny_response(&denial->info, denial->reason) && hook == HOOK_FROM_POD &&
	    has_response_credit(ctx->ifindex, false))
		return FAST_MISS; /* the deny stage responds */
	port =
	    family == 6 ? port_of(6, &fast->key, fast->from) : port_of(4, &fast->key, fast->from);
	/* The port that was denied last is known to have no conntrack entry. */
	if (unlikely(denial->event.port[0] != port)) {
		if (find_slot(family, &fast->key) != NO_SLOT)
			return FAST_MISS;
		denial->event.port[0] = port;
	}
	count(denial->reason, hook, ctx->len);
	emit_denial_event(ctx, denial, fast, hook);
	return TC_ACT_SHOT;
}

/* Drop the first packet of a flow if the cache denies it; returns TC_ACT_SHOT or FAST_MISS.
 * `family` and `hook` must be constants. */
static __always_inline int drop_cached(struct __sk_buff *ctx, struct fast_packet *fast,
				       __u32 family, __u32 hook)
{
	struct denial *denial;

	if (hook == HOOK_FROM_POD)
		fast->source = (struct tunnel_source){};
	denial = find_denial(ctx, family, &fast->key, fast->from, hook, &fast->source);
	if (!denial)
		return FAST_MISS;
	complete_fast_packet(fast, family, hook);
	return drop_by_denial(ctx, denial, fast, family, hook);
}
