/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Tracks the UDP queries that await an answer. The addresses of an answer are learnt only if its
 * flow, ID and question match such a query. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/dns/parse.h"
#include "lib/dns/sets.h"
#include "lib/scratch/dns.h"
#include "maps/dns_cache.h"

#define QUERY_TIMEOUT_US 30000000

/* Hash the parsed question with its flow. Both directions of the flow give the same hash. */
static __always_inline void hash_query(struct dns_context *dns, const struct packet *packet)
{
	struct dns_message *message = &dns->message;
	__u64 flow = mix_address(packet->source_port, &packet->source) +
		     mix_address(packet->destination_port, &packet->destination);
	__u32 id_and_type =
	    field_at(message, DNS_ID) << 16 | field_at(message, message->question_end - 4);

	dns->query_hash = (__u32)mix_hash(mix_hash(flow, message->question), id_and_type) ?: 1;
	dns->now_us = dns->now_ns / 1000;
}

/* Return the key of the set that holds the current query. The key does not depend on which of the
 * pod's two caches is in use, so open queries survive a change of the DNS rules. */
static __always_inline struct dns_set_key query_set_key(const struct dns_context *dns)
{
	return (struct dns_set_key){.ifindex = dns->pod.ifindex,
				    .set = dns->query_hash % DNS_SETS_QUERIES};
}

/* Return the age of a query. Another CPU may have read the clock a little later than this one. */
static __always_inline __u32 query_age(const struct dns_context *dns, __u64 query)
{
	__s32 age_us = dns->now_us - (__u32)query;

	return age_us < 0 ? -(__u32)age_us : (__u32)age_us;
}

static long rank_query(__u32 way, struct dns_loop *loop)
{
	__u64 query = ((volatile __u64 *)loop->set)[bounded(way, DNS_WAYS_QUERY)];
	__u32 age_us = query_age(loop->dns, query);

	if (!query || age_us > QUERY_TIMEOUT_US)
		return offer_same(loop->dns, way, query);
	return offer(loop->dns, way, query, ~age_us);
}

static long store_query(__u32 attempt, struct dns_loop *outer)
{
	struct dns_context *dns = outer->dns;
	__u64 *set = find_or_create(&cilia_dns_queries, query_set_key(dns), &EMPTY_SET);
	struct dns_loop loop;

	(void)attempt;
	if (!set)
		return LOOP_CONTINUE;
	loop = (struct dns_loop){dns, set};
	rank_records(&loop, DNS_WAYS_QUERY, rank_query);
	if (!claim_record(dns, set + bounded(dns->search.way, DNS_WAYS_QUERY),
			  (__u64)dns->query_hash << 32 | dns->now_us))
		return LOOP_CONTINUE;
	return LOOP_BREAK;
}

/* Record a query; returns false if it cannot be stored. This also creates the pod's entry in
 * cilia_dns_caches, which the agent needs to find the pod's sets. */
__noinline bool open_query(struct dns_context *dns, const struct packet *packet)
{
	struct dns_loop loop;

	if (!dns || !packet)
		return false;
	loop.dns = dns;
	hash_query(dns, packet);
	return open_cache(dns) && retry_claim(&loop, store_query);
}

static long take_query(__u32 way, struct dns_loop *loop)
{
	__u64 *word = (__u64 *)loop->set + bounded(way, DNS_WAYS_QUERY);
	__u64 query = *(volatile __u64 *)word;
	struct dns_context *dns = loop->dns;

	if (query >> 32 != dns->query_hash || query_age(dns, query) > QUERY_TIMEOUT_US)
		return LOOP_CONTINUE;
	dns->search.claim = query;
	if (!claim_record(dns, word, 0))
		return LOOP_CONTINUE;
	dns->latency_us = query_age(dns, query);
	return LOOP_BREAK;
}

/* Remove the query of an answer, and set `dns->latency_us`; returns false if there is none. */
__noinline bool close_query(struct dns_context *dns, const struct packet *packet)
{
	struct dns_set_key key;
	struct dns_loop loop;

	if (!dns || !packet)
		return false;
	hash_query(dns, packet);
	key = query_set_key(dns);
	loop = (struct dns_loop){dns, bpf_map_lookup_elem(&cilia_dns_queries, &key)};
	if (!loop.set)
		return false;
	dns->search.is_done = false;
	bpf_loop(DNS_WAYS_QUERY, take_query, &loop, 0);
	return dns->search.is_done;
}
