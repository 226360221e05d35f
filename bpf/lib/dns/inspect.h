/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Checks one DNS message against policy, learns the addresses of an answer, and emits the event.
 * Both the DNS stage and the TCP proxy use this code. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <linux/udp.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/config.h"
#include "lib/base/copy.h"
#include "lib/base/packet.h"
#include "lib/dns/learn.h"
#include "lib/dns/parse.h"
#include "lib/dns/queries.h"
#include "lib/dns/rules.h"
#include "lib/dns/server.h"
#include "lib/lookup/host.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/policy.h"
#include "lib/scratch/dns.h"
#include "lib/trace/budget.h"
#include "lib/trace/event.h"
#include "maps/dns_event.h"
#include "maps/metrics.h"

#define DNS_BUDGET (HOOKS - 1) /* index of the DNS event budget; no hook has this number */

/* Look up the client's current policy for a packet's flow; returns false if it has none. */
__noinline bool begin_inspection(struct dns_context *dns, const struct packet *packet,
				 const struct event_info *info)
{
	struct location client = {};
	struct policy_query *query;

	if (!dns || !packet || !info ||
	    !locate_dns_client(info->is_reply ? &packet->destination : &packet->source, &client))
		return false;
	query = &dns->query;
	*query = (struct policy_query){
	    .identity = info->is_reply ? info->identity[0] : info->identity[1],
	    .slot = client.policy_slot,
	    .port = info->is_reply ? packet->source_port : packet->destination_port,
	    .protocol = packet->protocol,
	    .direction = POLICY_EGRESS,
	    .is_audited = client.flags & ENDPOINT_AUDIT,
	    .is_ipv6 = is_ipv6_family(packet->family),
	};
	dns->pod = (struct dns_set_key){.ifindex = client.ifindex};
	dns->endpoint = client.endpoint;
	if (query->identity == IDENTITY_HOST)
		query->identity =
		    host_identity_of(info->is_reply ? &packet->source : &packet->destination);
	if (!version_at(query->slot, policy_epoch(), &query->version))
		return false;
	cpu_barrier();
	renumber_for_snapshot(query, info->is_reply ? &packet->source : &packet->destination);
	dns->plain = (struct policy_result){};
	dns->rules.count = dns->latency_us = dns->is_admin_resolver = 0;
	if (!lookup_policy(query, &dns->plain, NULL) || dns->plain.is_default)
		dns->pod.is_trusted = find_dns_rules(dns) != 0;
	dns->rules.cookie = dns->plain.verdict == -DROP_POLICY_DENIED ? 0 : dns->plain.cookie;
	return true;
}

/* Return true if a flow is allowed only by DNS rules. It may then carry only the queries that those
 * rules allow, and their answers. */
static __always_inline bool is_filtered(const struct dns_context *dns)
{
	return dns->plain.verdict;
}

/* Return true if an answer may reach the pod only after its addresses are stored in the cache. */
static __always_inline bool must_learn(const struct dns_context *dns)
{
	return dns->pod.is_trusted && !dns->plain.audited;
}

static __always_inline enum dns_outcome inspect_query(struct dns_context *dns,
						      const struct packet *packet)
{
	enum dns_outcome outcome = DNS_OUTCOME_QUERY;

	if (dns->message.is_partial || !parse_question(dns, false))
		return DNS_OUTCOME_MALFORMED;
	if (dns->plain.is_default && match_name(dns)) {
		if (dns->plain.is_default == DEFAULT_DENY_MARKED) {
			outcome = DNS_OUTCOME_AUDITED;
			dns->rules.cookie = dns->plain.cookie;
		} else {
			cookie_of_pattern(dns, dns->rules.pattern);
		}
	} else if (is_filtered(dns)) {
		return DNS_OUTCOME_DENIED;
	} else if (dns->plain.audited) {
		outcome = DNS_OUTCOME_AUDITED;
	}
	return packet->protocol == IPPROTO_UDP && !open_query(dns, packet) ? DNS_OUTCOME_NO_ROOM
									   : outcome;
}

/* Match an answer with its query, and learn its addresses. A malformed answer leaves the query
 * open, so that the real answer is still accepted. */
static __always_inline enum dns_outcome inspect_answer(struct dns_context *dns,
						       const struct packet *packet)
{
	enum dns_outcome outcome;

	if (!parse_question(dns, true))
		return is_bare_error(&dns->message) ? DNS_OUTCOME_ANSWER : DNS_OUTCOME_MALFORMED;
	outcome = parse_answers(dns);
	if (outcome == DNS_OUTCOME_MALFORMED)
		return outcome;
	if (packet->protocol == IPPROTO_UDP && !close_query(dns, packet))
		return DNS_OUTCOME_UNSOLICITED;
	describe_server(dns, &packet->source);
	return outcome == DNS_OUTCOME_ANSWER && !learn_addresses(dns) ? DNS_OUTCOME_NO_ROOM
								      : outcome;
}

static __always_inline bool is_invalid(enum dns_outcome outcome)
{
	return outcome == DNS_OUTCOME_MALFORMED || outcome == DNS_OUTCOME_UNSOLICITED;
}

/* Return true if the pod gets a response that Cilia generates, instead of the server's answer. */
static __always_inline bool is_replaced(const struct dns_context *dns, enum dns_outcome outcome)
{
	return outcome == DNS_OUTCOME_DENIED ||
	       ((outcome == DNS_OUTCOME_TOO_LONG || outcome == DNS_OUTCOME_NO_ROOM) &&
		must_learn(dns));
}

/* Count a message, and emit its event if it is valid. */
__noinline int report_dns(const struct dns_context *dns, const struct packet *packet,
			  const struct event_info *info, __u32 outcome, __u32 was_decrypted)
{
	struct dns_event *report;
	struct event *event;
	__u64 flags;

	count_dns(outcome);
	if (!dns || !packet || !info || is_invalid(outcome))
		return 0;
	if (event_rate && !spend_budget(dns->pod.ifindex, DNS_BUDGET)) {
		count_dns(DNS_OUTCOME_LIMITED_EVENT);
		return 0;
	}
	flags = wake_flags(&cilia_dns_events, sizeof(*report));
	report = bpf_ringbuf_reserve(&cilia_dns_events, sizeof(*report), 0);
	if (!report) {
		count_dns(DNS_OUTCOME_LOST_EVENT);
		return 0;
	}
	copy_words(report->message, dns->message.byte, sizeof(report->message));
	report->bytes = dns->message.bytes < sizeof(report->message) ? dns->message.bytes
								     : sizeof(report->message);
	report->latency_us = dns->latency_us;
	report->outcome = outcome;
	report->has_rule = dns->pod.is_trusted;
	event = &report->event;
	fill_packet(event, packet);
	fill_event_info(event, info);
	event->length = packet->offset + sizeof(struct udphdr) + dns->message.bytes;
	event->ifindex = dns->pod.ifindex;
	event->cookie = dns->rules.cookie;
	event->match[POLICY_EGRESS] = event->match[POLICY_INGRESS] = 0;
	event->direction = POLICY_EGRESS;
	event->endpoint[bounded(info->is_reply, 2)] = dns->endpoint;
	event->audited = outcome == DNS_OUTCOME_AUDITED;
	event->reason = outcome == DNS_OUTCOME_DENIED ? DROP_POLICY_DENIED : 0;
	event->kind = is_replaced(dns, outcome) ? EVENT_DROP : EVENT_TRACE;
	fill_encrypted(event, was_decrypted);
	submit_event(event, flags);
	return 0;
}
