/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Redirects packets to the proxy for DNS over TCP, and checks the messages that the proxy passes to
 * the program inspect_dns (maps/dns_proxy.h). */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/dns/guarded.h"
#include "lib/dns/host_proxy.h"
#include "lib/dns/inspect.h"
#include "lib/parse/cursor.h"
#include "lib/scratch/dns.h"
#include "maps/conntrack.h"
#include "maps/dns_proxy.h"

/* Return the proxy's link, or NULL if there is none. */
static __always_inline const struct dns_proxy *find_proxy(void)
{
	__u32 zero = 0;
	const struct dns_proxy *proxy = bpf_map_lookup_elem(&cilia_dns_proxy, &zero);

	return proxy && proxy->ifindex ? proxy : NULL;
}

static __always_inline bool is_from_proxy(struct __sk_buff *ctx)
{
	const struct dns_proxy *proxy = find_proxy();

	return proxy && proxy->ifindex == ctx->ifindex;
}

/* Return true if a conntrack entry belongs to a pod's connection that is redirected to the
 * proxy. */
static __always_inline bool is_proxied(const struct ct_entry *entry)
{
	return entry && (entry->state & (CT_DNS | CT_UPSTREAM)) == CT_DNS;
}

/* Redirect a packet to the proxy, from any hook; returns a verdict. */
__noinline int send_to_proxy(struct __sk_buff *ctx)
{
	const struct dns_proxy *proxy = find_proxy();
	struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));

	if (!proxy || !ethernet) {
		count_dns(DNS_OUTCOME_NO_PROXY);
		return -DROP_POLICY_NOT_READY;
	}
	copy_mac(ethernet->h_dest, proxy->mac);
	write_gateway_mac(ethernet->h_source);
	return bpf_redirect(proxy->ifindex, 0);
}

/* Describe the message of `dns->request` as a packet of its flow; returns false if the flow is not
 * proxied. */
__noinline bool describe_request(struct dns_context *dns)
{
	const struct dns_request *request;
	const struct ct_entry *entry;
	struct ct_key key = {};
	struct packet *packet;
	__u32 from;

	if (!dns)
		return false;
	request = &dns->request;
	packet = &dns->packet;
	__builtin_memset(packet, 0, sizeof(*packet));
	packet->source = request->client;
	packet->destination = request->server;
	packet->source_port = request->client_port;
	packet->destination_port = request->server_port;
	packet->family = is_ipv4(&request->client) ? 4 : 6;
	packet->protocol = IPPROTO_TCP;
	if (request->is_answer) {
		swap_ends(packet);
		packet->hook = HOOK_TO_POD;
	}
	from = ct_key_of(packet, &key);
	entry = lookup_flow(packet, &key);
	if (!is_proxied(entry) || (entry->initiator != from) != request->is_answer)
		return false;
	if (entry->role) {
		packet->frontend = entry->twin.address;
		packet->frontend_port = entry->twin.port;
	}
	dns->info =
	    (struct event_info){.identity = {identity_of(entry, from), identity_of(entry, !from)},
				.is_reply = request->is_answer};
	return true;
}

/* Begin the inspection of `dns->packet` for the host; returns false if it is not the host's. */
__noinline bool begin_host_request(struct dns_context *dns)
{
	const struct host_proxied *proxied;

	if (!dns || !has_host_firewall)
		return false;
	proxied = find_host_proxied(&dns->packet, !dns->request.is_answer);
	if (!proxied || proxied->is_upstream)
		return false;
	dns->info = (struct event_info){.identity = {proxied->identity, proxied->identity},
					.is_reply = dns->request.is_answer};
	dns->info.identity[dns->request.is_answer & 1] = IDENTITY_HOST;
	if (!begin_inspection(dns, &dns->packet, &dns->info))
		return false;
	if (proxied->is_guarded)
		apply_dns_guard(dns, !dns->request.is_answer);
	return true;
}

/* Inspect the message of a request; returns an enum dns_outcome. */
static __always_inline int inspect_request(struct __sk_buff *ctx, struct dns_context *dns)
{
	const struct dns_request *request = &dns->request;
	__u32 bytes = ctx->len - sizeof(*request);
	enum dns_outcome outcome;

	if (bpf_skb_load_bytes(ctx, 0, &dns->request, sizeof(*request)))
		return DNS_OUTCOME_MALFORMED;
	if (bytes > DNS_LIMIT_BYTES)
		return DNS_OUTCOME_TOO_LONG;
	dns->message.is_partial = false;
	dns->message.bytes = bpf_skb_load_bytes(ctx, sizeof(*request), dns->message.byte,
						bounded(bytes - 1, DNS_LIMIT_BYTES) + 1)
				 ? 0
				 : bytes;
	if (describe_request(dns) ? !begin_inspection(dns, &dns->packet, &dns->info)
				  : !begin_host_request(dns))
		return DNS_OUTCOME_UNSOLICITED;
	dns->now_ns = request->time_ns;
	dns->latency_us = request->latency_us;
	outcome = request->is_answer ? inspect_answer(dns, &dns->packet)
				     : inspect_query(dns, &dns->packet);
	if (outcome != DNS_OUTCOME_TOO_LONG &&
	    (!request->is_continued ||
	     (request->is_answer ? outcome != DNS_OUTCOME_ANSWER : outcome == DNS_OUTCOME_DENIED)))
		report_dns(dns, &dns->packet, &dns->info, outcome, false);
	return outcome == DNS_OUTCOME_NO_ROOM && !must_learn(dns) ? DNS_OUTCOME_ANSWER : outcome;
}
