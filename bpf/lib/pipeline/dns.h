/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* DNS stage: every packet of a flow with CT_DNS passes it before it is forwarded. A UDP message is
 * checked and learnt here, so an address is allowed before its answer reaches the pod. TCP goes to
 * the proxy. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/copy.h"
#include "lib/base/count.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/mark.h"
#include "lib/base/packet.h"
#include "lib/dns/datagram.h"
#include "lib/dns/inspect.h"
#include "lib/dns/proxy.h"
#include "lib/emit/reject.h"
#include "lib/parse/l4.h"
#include "lib/pipeline/stage.h"
#include "lib/scratch/dns.h"
#include "lib/trace/drop.h"

/* Rewrite a pod's query into an empty response with `rcode`, and send that back to the pod. */
static __always_inline enum stage answer_query(struct __sk_buff *ctx, struct pipeline *state,
					       struct dns_context *dns, __u32 rcode)
{
	struct packet *query = &dns->packet;

	if (query->translation) {
		query->destination = query->frontend;
		query->destination_port = query->frontend_port;
		query->source_port = query->client_port;
	}
	count(DROP_POLICY_DENIED, HOOK_FROM_POD, ctx->len);
	if (!swap_macs(ctx) || write_empty_response(ctx, query, &dns->message, rcode))
		return done(state, TC_ACT_SHOT);
	return done(state, bpf_redirect_peer(ctx->ifindex, 0));
}

/* Replace a DNS message that must not be forwarded with an empty response to the pod. For an answer
 * that is too long, the response has the truncation flag, so that the client retries over TCP. */
__noinline enum stage replace_message(struct __sk_buff *ctx, struct pipeline *state,
				      struct dns_context *dns, __u32 outcome)
{
	if (!state || !dns)
		return STAGE_DNS;
	copy_words(&dns->packet, &state->packet, sizeof(dns->packet));
	if (!state->info.is_reply)
		return answer_query(ctx, state, dns,
				    outcome == DNS_OUTCOME_DENIED ? dns_denial_rcode
								  : DNS_SERVFAIL);
	swap_ends(&dns->packet);
	if (write_empty_response(ctx, &dns->packet, &dns->message,
				 outcome == DNS_OUTCOME_TOO_LONG ? DNS_TRUNCATED : DNS_SERVFAIL))
		return done(state, drop(ctx, &state->packet, &state->info, -DROP_INVALID_PACKET));
	state->packet.fragment = FRAGMENT_NONE;
	state->packet.offset = min_l4_offset(state->packet.family);
	state->is_reply_fragment = false;
	return STAGE_FORWARD;
}

/* Decide whether a TCP segment goes to the DNS proxy; returns 0 or a verdict. The proxy receives
 * the pod's segments of the pod's connection, and the server's segments of the upstream connection.
 * The proxy's own upstream segments go to the server. Segments from any other sender are
 * dropped. */
static __always_inline int steer_segment(struct __sk_buff *ctx, struct pipeline *state)
{
	bool is_marked = state->packet.hook == HOOK_FROM_POD && ctx->mark == MARK_UPSTREAM;

	if (is_marked)
		ctx->mark = 0;
	state->is_for_proxy = !is_marked;
	if (state->info.is_reply)
		return state->is_upstream && !is_marked ? 0 : -DROP_CT_INVALID;
	return state->is_upstream == is_marked ? 0 : -DROP_CT_INVALID;
}

static __always_inline enum stage forward_unless(struct __sk_buff *ctx, struct pipeline *state,
						 int verdict)
{
	return verdict ? done(state, drop(ctx, &state->packet, &state->info, verdict))
		       : STAGE_FORWARD;
}

/* Return true if a pod continues a connection whose proxy has stopped, as it does after the node's
 * last DNS rule. A SYN instead waits for a proxy that is starting. */
static __always_inline bool has_lost_proxy(const struct pipeline *state)
{
	return !state->info.is_reply && !state->is_upstream && !is_syn(&state->packet) &&
	       !find_proxy();
}

__noinline enum stage stage_dns(struct __sk_buff *ctx, struct pipeline *state)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	const struct packet *packet;
	enum dns_outcome outcome;

	if (!state || !dns)
		return STAGE_DNS;
	packet = &state->packet;
	if (packet->protocol == IPPROTO_TCP && has_lost_proxy(state))
		return drop_and_reset(ctx, state, -DROP_PROXY_RESET);
	if (packet->protocol == IPPROTO_TCP)
		return forward_unless(ctx, state, steer_segment(ctx, state));
	if (packet->is_error)
		return STAGE_FORWARD;
	if (!begin_inspection(dns, packet, &state->info))
		return forward_unless(ctx, state, -DROP_POLICY_NOT_READY);
	if (packet->fragment == FRAGMENT_LATER)
		return forward_unless(ctx, state, is_filtered(dns) ? -DROP_FRAGMENT : 0);
	load_datagram(ctx, packet, dns, packet->fragment | state->is_reply_fragment,
		      payload_bytes(ctx, packet));
	dns->now_ns = bpf_ktime_get_ns();
	outcome = state->info.is_reply ? inspect_answer(dns, packet) : inspect_query(dns, packet);
	report_dns(dns, packet, &state->info, outcome, is_decrypted(ctx));
	if (is_invalid(outcome) && is_filtered(dns))
		return forward_unless(ctx, state,
				      outcome == DNS_OUTCOME_MALFORMED ? -DROP_INVALID_PACKET
								       : -DROP_CT_INVALID);
	if (is_replaced(dns, outcome))
		return replace_message(ctx, state, dns, outcome);
	if (outcome == DNS_OUTCOME_QUERY && must_learn(dns))
		limit_edns(ctx, packet, &dns->message);
	return STAGE_FORWARD;
}
