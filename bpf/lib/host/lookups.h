/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* DNS over UDP for the host. It follows the pods' DNS stage (lib/pipeline/dns.h). */
#pragma once

#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/mark.h"
#include "lib/dns/datagram.h"
#include "lib/dns/guarded.h"
#include "lib/dns/inspect.h"
#include "lib/emit/l3_device.h"
#include "lib/host/flows.h"

/* Make the packet an Ethernet frame; returns false if it has another link layer. */
__noinline bool ensure_ethernet(struct __sk_buff *ctx, struct host_context *host)
{
	if (!host)
		return false;
	if (!host->link_bytes && !add_ethernet_header(ctx, host->packet.hook)) {
		host->link_bytes = ETH_HLEN;
		host->packet.offset += ETH_HLEN;
	}
	return host->link_bytes == ETH_HLEN;
}

/* Deliver a frame to the host as if it had arrived on a device, which its reverse path filter
 * requires; returns a TC action. */
static __always_inline int inject_for_host(struct __sk_buff *ctx, __u32 ifindex)
{
	ctx->mark = MARK_FOR_HOST;
	return bpf_redirect(ifindex, BPF_F_INGRESS);
}

/* Replace a message with an empty response to the host; returns a verdict. */
__noinline int replace_host_message(struct __sk_buff *ctx, struct host_context *host,
				    struct dns_context *dns, __u32 outcome)
{
	__u32 flags = outcome == DNS_OUTCOME_DENIED     ? dns_denial_rcode
		      : outcome == DNS_OUTCOME_TOO_LONG ? DNS_TRUNCATED
							: DNS_SERVFAIL;

	if (!host || !dns || !ensure_ethernet(ctx, host))
		return -DROP_POLICY_DENIED;
	copy_words(&dns->packet, &host->packet, sizeof(dns->packet));
	if (!host->is_leaving)
		swap_ends(&dns->packet);
	if (write_empty_response(ctx, &dns->packet, &dns->message, flags))
		return -DROP_INVALID_PACKET;
	if (!host->is_leaving)
		return 0;
	count(DROP_POLICY_DENIED, host->packet.hook, ctx->len);
	return inject_for_host(ctx, ctx->ifindex);
}

/* Check a query or learn an answer of an evaluated flow; returns a verdict. */
__noinline int inspect_host_datagram(struct __sk_buff *ctx, struct host_context *host)
{
	struct dns_context *dns = dns_context(DNS_FOR_PACKETS);
	const struct packet *packet;
	enum dns_outcome outcome;

	if (!host || !dns)
		return -DROP_POLICY_NOT_READY;
	packet = &host->packet;
	if (!begin_inspection(dns, packet, &host->info))
		return host->decision.query.version.has_names && !host->decision.is_exempt
			   ? -DROP_POLICY_NOT_READY
			   : 0;
	load_datagram(ctx, packet, dns, packet->fragment, host->end - packet->offset);
	if (host->decision.is_exempt)
		apply_dns_guard(dns, host->is_leaving);
	dns->now_ns = bpf_ktime_get_ns();
	outcome = host->is_leaving ? inspect_query(dns, packet) : inspect_answer(dns, packet);
	if (host->decision.is_exempt && outcome == DNS_OUTCOME_NO_ROOM)
		return 0;
	report_dns(dns, packet, &host->info, outcome, is_decrypted(ctx));
	if (is_invalid(outcome) && is_filtered(dns))
		return outcome == DNS_OUTCOME_MALFORMED ? -DROP_INVALID_PACKET : -DROP_CT_INVALID;
	if (is_replaced(dns, outcome))
		return replace_host_message(ctx, host, dns, outcome);
	if (outcome == DNS_OUTCOME_QUERY && must_learn(dns))
		limit_edns(ctx, packet, &dns->message);
	return 0;
}
