/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Chooses the place of a record in a pod's DNS cache, by linear probing over its sets.
 *
 * A record takes the nearest unused or expired place from its home set on. If there is none, the
 * cache is full, and the record replaces one from the older half of the least useful class. That
 * threshold is kept for the rest of the second, so most evictions read only a few sets.
 *
 * Sets fill from the front and never become empty, so an unused place ends every search. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/dns/sets.h"
#include "lib/scratch/dns.h"
#include "maps/dns_cache.h"
#include "maps/dns_event.h"

#define WRITING_NS 5000000LL /* another CPU may still be writing a record of this age */
#define YOUNG_NS   2000000000LL
/* A pass protects this many young records, so that a flood of lookups evicts its own records. */
#define MAX_YOUNG 32
/* After one answer has read this many sets, its other searches read only SHORT_SEARCH sets. */
#define ANSWER_STEPS 2048
#define SHORT_SEARCH 4
#define PROBE_STEPS  (2 * ANSWER_STEPS)

enum probe_pass {
	PASS_FIND,  /* look for the record itself, as far as the home's reach */
	PASS_RANK,  /* look for a record to replace */
	PASS_EVICT, /* the same, with a new threshold */
};

static __always_inline void begin_pass(struct dns_context *dns, enum probe_pass pass)
{
	dns->probe.pass = pass;
	dns->probe.distance = dns->probe.young = 0;
	dns->search.rank = RANK_NONE;
	dns->search.is_done = false;
}

static __always_inline void begin_probe(struct dns_context *dns, enum dns_kind kind, __u32 home,
					__u32 sets)
{
	dns->probe.kind = kind;
	dns->probe.home = home;
	dns->probe.sets = sets;
	dns->probe.failures = 0;
	begin_pass(dns, PASS_FIND);
}

static __always_inline __u32 probed_set(const struct dns_context *dns, __u32 distance)
{
	return distance ? (dns->probe.home + distance) % dns->probe.sets : dns->probe.home;
}

static __always_inline __u32 *reach_of(const struct dns_context *dns, struct dns_overflow *overflow)
{
	return &overflow->reach[bounded(dns->probe.home, DNS_SEARCH_SETS)];
}

static __always_inline long offer_unused(struct dns_context *dns, __u32 way)
{
	offer(dns, way, 0, RANK_UNUSED);
	return LOOP_BREAK;
}

/* Rank the record of another name or address as a candidate for replacement. */
static __always_inline long offer_other(struct dns_context *dns, __u32 way, __u64 time_ns,
					__u64 class)
{
	__s64 age_ns = dns->now_ns - time_ns;

	if (age_ns < WRITING_NS || (age_ns < YOUNG_NS && class >= RANK_ROTATING &&
				    class <= RANK_LIVE && dns->probe.young++ < MAX_YOUNG))
		class = RANK_YOUNG;
	return offer(dns, way, time_ns, class << CLASS_SHIFT | time_ns);
}

/* Move on to the next set or pass; returns false if the best record so far is to be replaced. */
static __always_inline bool continue_search(struct dns_context *dns, struct dns_overflow *overflow)
{
	struct set_probe *probe = &dns->probe;
	bool is_short = probe->steps++ >= ANSWER_STEPS;
	__u32 next = ++probe->distance;
	bool has_next = next < probe->sets && next < (is_short ? SHORT_SEARCH : DNS_SEARCH_SETS);
	__u64 rank = dns->search.rank;
	__s64 age_ns = dns->now_ns - dns->search.claim;

	if (probe->pass == PASS_FIND) {
		if (!has_next || next > *reach_of(dns, overflow))
			begin_pass(dns, PASS_RANK);
		return true;
	}
	if (rank >> CLASS_SHIFT == RANK_EXPIRED ||
	    (overflow->ranked == seconds_of(dns) && rank <= overflow->max_rank))
		return false;
	if (has_next)
		return true;
	if (probe->pass == PASS_EVICT || is_short || rank >> CLASS_SHIFT >= RANK_YOUNG)
		return false;
	overflow->max_rank = rank + ((__u64)age_ns >> 1);
	overflow->ranked = seconds_of(dns);
	begin_pass(dns, PASS_EVICT);
	return true;
}

/* Call after each set. Returns true if the search is over; readers then reach its best record. */
__noinline bool end_search(struct dns_context *dns)
{
	struct dns_overflow *overflow;

	if (!dns)
		return false;
	if (dns->search.rank <= RANK_UNUSED && !dns->search.distance)
		return true;
	overflow = find_or_create(&cilia_dns_overflow, set_key(dns, dns->probe.kind), &EMPTY_SET);
	if (!overflow) {
		dns->probe.failures++;
		return false;
	}
	if (dns->search.rank > RANK_UNUSED && continue_search(dns, overflow))
		return false;
	if (dns->search.rank == RANK_NONE) {
		dns->probe.failures = CLAIM_ATTEMPTS;
		return false;
	}
	if (dns->search.distance > *reach_of(dns, overflow))
		__sync_fetch_and_or(reach_of(dns, overflow), dns->search.distance);
	if (dns->search.rank >> CLASS_SHIFT >= RANK_ROTATING) {
		overflow->evicted = seconds_of(dns);
		if (dns->pod.is_trusted)
			count_dns(DNS_OUTCOME_EVICTED);
	}
	return true;
}

/* Rank the records of the search's next set. Returns the claimed record if that ends the search,
 * and otherwise NULL. A record has `bytes` bytes, and begins with its time. */
static __always_inline void *probe_set(struct dns_context *dns, void *map, __u32 ways, __u32 bytes,
				       void *rank)
{
	struct dns_set_key key = set_key(dns, probed_set(dns, dns->probe.distance));
	struct dns_loop loop = {dns, find_or_create(map, key, &EMPTY_SET)};
	void *record = loop.set;

	if (record) {
		bpf_loop(ways, rank, &loop, 0);
		if (!end_search(dns))
			return NULL;
		if (dns->search.rank > RANK_UNUSED) {
			key = set_key(dns, probed_set(dns, dns->search.distance));
			record = bpf_map_lookup_elem(map, &key);
		}
	}
	if (record) {
		record += bounded(dns->search.way, ways) * bytes;
		if (claim_record(dns, record, dns->now_ns))
			return record;
	}
	dns->probe.failures++;
	begin_pass(dns, PASS_FIND);
	return NULL;
}

static __always_inline long probe_again(const struct dns_context *dns)
{
	return dns->probe.failures < CLAIM_ATTEMPTS ? LOOP_CONTINUE : LOOP_BREAK;
}
