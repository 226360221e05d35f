/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* General path of the host firewall. */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/emit/deny.h"
#include "lib/host/classify.h"
#include "lib/host/lookups.h"
#include "lib/host/evaluate.h"
#include "lib/host/proxy.h"
#include "lib/trace/drop.h"

/* Return the number of ticks for which a verdict may be reused. The coarse clock can lag, so no
 * verdict is reused in the last part of a trial. */
static __always_inline __u32 verdict_ticks(const struct host_slots *slots)
{
	return slots->trial_ns && slots->trial_ns < NS_PER_SECOND * 5 / 4 ? 0 : ticks_per_second;
}

/* Emit the event of an allowed packet, if its flow is new, has a new verdict, or is due. */
static __always_inline void report_host_flow(struct __sk_buff *ctx, struct host_context *host,
					     bool is_changed)
{
	if (host->decision.is_exempt ||
	    (!is_changed && (!trace_ticks || host->now - host->flow.traced < trace_ticks)))
		return;
	host->flow.traced = host->now;
	if (host->info.audited)
		count(AUDITED, host->packet.hook, ctx->len);
	emit_event(ctx, &host->packet, &host->info, is_changed ? EVENT_VERDICT : EVENT_TRACE, 0);
}

/* Report and store the result of an evaluation. A denied flow gets no entry, but keeps the one that
 * it has, so that its responder cannot reopen it. Only its initiator keeps that entry alive. */
__noinline int record_host_verdict(struct __sk_buff *ctx, struct host_context *host)
{
	const struct host_decision *decision;
	struct host_flow *flow;
	bool is_changed;
	__u8 reason;

	if (!host)
		return 0;
	decision = &host->decision;
	flow = &host->flow;
	reason = -decision->result.verdict;
	is_changed = !host->is_known || flow->slot != decision->query.slot ||
		     flow->reason != reason || flow->audited != decision->result.audited;
	describe_host_decision(decision, &host->info, host->is_leaving);
	if (!reason)
		report_host_flow(ctx, host, is_changed);
	if (host->is_transient || (reason && !host->is_known) ||
	    (reason && !is_changed && (host->info.is_reply || flow->seen == host->now)))
		return 0;
	flow->slot = decision->query.slot;
	flow->reason = reason;
	flow->audited = decision->result.audited;
	flow->ifindex = ctx->ifindex;
	flow->stamp = make_stamp(host->counter, hash_host_key(&host->key));
	flow->until = host->now + verdict_ticks(&decision->slots);
	store_host_flow(host);
	if (!reason && flow->kind == HOST_FLOW_PLAIN)
		cache_allowed(ctx, host);
	return 0;
}

/* Drop an evaluated packet, and answer it if denials have responses; returns a TC action. */
static __always_inline int deny_host_packet(struct __sk_buff *ctx, struct host_context *host,
					    int verdict)
{
	drop(ctx, &host->packet, &host->info, verdict);
	if (host->is_leaving && wants_deny_response(&host->info, -verdict) &&
	    ensure_ethernet(ctx, host) && write_deny_response(ctx, &host->packet, HOST_DNS_IFINDEX))
		return inject_for_host(ctx, ctx->ifindex);
	return TC_ACT_SHOT;
}

/* Apply the host's policy to a packet; returns a TC action. */
static __always_inline int filter_host_packet(struct __sk_buff *ctx, bool is_leaving)
{
	struct host_context *host = begin_host_context(DNS_FOR_PACKETS);
	int verdict;

	if (!host)
		return TC_ACT_SHOT;
	host->counter = begin_validation();
	host->is_leaving = is_leaving;
	host->packet.hook = is_leaving ? HOOK_TO_UPLINK : HOOK_FROM_UPLINK;
	verdict = classify_host_packet(ctx, host);
	if (verdict == HOST_EVALUATE) {
		identify_peer(ctx, host);
		verdict = evaluate_host_flow(host, read_host_slots(&host->decision.slots),
					     DNS_FOR_PACKETS);
		record_host_verdict(ctx, host);
		if (!verdict && host->flow.kind == HOST_FLOW_DNS)
			verdict = host->key.protocol == IPPROTO_TCP
				      ? divert_to_proxy(ctx, host)
				      : inspect_host_datagram(ctx, host);
		if (verdict < 0)
			return deny_host_packet(ctx, host, verdict);
	}
	if (!verdict && is_leaving && host->packet.fragment == FRAGMENT_FIRST)
		verdict = track_host_fragment(host);
	if (verdict < 0)
		return drop(ctx, &host->packet, NULL, verdict);
	return verdict ?: TC_ACT_UNSPEC;
}
