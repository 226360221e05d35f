/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The sets of a pod's DNS caches (maps/dns_cache.h), which CPUs change without a lock.
 *
 * A writer ranks the records of a set, and claims the best record to replace by a compare-and-swap
 * of its timestamp. That record is then the newest, so other writers choose another. Readers check
 * a record's ID before and after they read it. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/scratch/dns.h"
#include "maps/address.h"
#include "maps/dns_cache.h"

#define NS_PER_SECOND 1000000000ULL
/* A claim fails if another CPU wins it, or while the kernel refills its allocator's cache. */
#define CLAIM_ATTEMPTS 64

/* Order in which records are replaced. Among equals, the oldest goes first. */
enum record_class {
	RANK_SAME, /* the record that is being written exists already */
	RANK_EXPIRED,
	RANK_SPARE,    /* an expired name that had flows, or a rotating address past its TTL */
	RANK_ROTATING, /* from this class on, an eviction is reported */
	RANK_LIVE,
	RANK_USED,   /* its name is in use, or policy has allowed a flow by its name */
	RANK_NEEDED, /* both */
	RANK_YOUNG,  /* the pod may be about to connect */
};

#define RANK_UNUSED (RANK_SAME + 1) /* rank of a record that was never written */
#define RANK_NONE   (~0ULL)
#define CLASS_SHIFT 60 /* other ranks are a class and a time */

/* Initial value of a new set of any kind. A set of names is the largest kind. */
static const struct dns_name_set EMPTY_SET = {};

static __always_inline __u32 seconds_of(const struct dns_context *dns)
{
	return dns->now_ns / NS_PER_SECOND;
}

static __always_inline __u32 set_of(__u64 hash, __u32 sets)
{
	return (__u32)(mix_hash(hash, 0) >> 32) % sets;
}

/* Return the index of the set for `dns->address`. cilia/kernel/datapath/dns_cache.py computes the
 * same index. */
static __always_inline __u32 address_set_of(const struct dns_context *dns)
{
	return set_of(mix_address(0, &dns->address), dns->sizes.address_sets);
}

static __always_inline struct dns_set_key set_key(const struct dns_context *dns, __u32 set)
{
	return (struct dns_set_key){dns->pod.ifindex, set, dns->pod.is_trusted, 0};
}

/* Look up a map entry, and create it from `initial` if it is missing. Returns NULL if it cannot be
 * created. */
static __always_inline void *find_or_create(void *map, struct dns_set_key key, const void *initial)
{
	void *value = bpf_map_lookup_elem(map, &key);

	if (value)
		return value;
	bpf_map_update_elem(map, &key, initial, BPF_NOEXIST);
	return bpf_map_lookup_elem(map, &key);
}

/* Read the sizes of the cache `dns->pod`, which is created if necessary. */
__noinline bool open_cache(struct dns_context *dns)
{
	struct dns_cache initial = {dns_name_sets, dns_address_sets};
	const struct dns_cache *cache;

	if (!dns)
		return false;
	cache = find_or_create(&cilia_dns_caches, set_key(dns, 0), &initial);
	if (!cache)
		return false;
	dns->sizes = *cache;
	return true;
}

/* Make a record the search's best candidate if its rank is the lowest so far. `claim` is the
 * record's first word, which the caller must have read before its other members. */
static __always_inline long offer(struct dns_context *dns, __u32 way, __u64 claim, __u64 rank)
{
	if (rank < dns->search.rank)
		dns->search = (struct set_search){rank, claim, way, dns->probe.distance, false};
	return LOOP_CONTINUE;
}

static __always_inline long offer_same(struct dns_context *dns, __u32 way, __u64 claim)
{
	offer(dns, way, claim, RANK_SAME);
	return LOOP_BREAK;
}

static __always_inline void rank_records(struct dns_loop *loop, __u32 ways, void *rank)
{
	loop->dns->search.rank = RANK_NONE;
	bpf_loop(ways, rank, loop, 0);
}

/* Claim the record that the search has found, by a compare-and-swap of its first word. Returns
 * false if another CPU has changed the record. */
static __always_inline bool claim_record(struct dns_context *dns, __u64 *word, __u64 value)
{
	__u64 claim = dns->search.claim;

	if (__sync_val_compare_and_swap(word, claim, value) != claim)
		return false;
	dns->search.is_done = true;
	return true;
}

/* Run `attempt` until it has claimed a record; returns false if it has not. */
static __always_inline bool retry_claim(struct dns_loop *loop, void *attempt)
{
	loop->dns->search.is_done = false;
	bpf_loop(CLAIM_ATTEMPTS, attempt, loop, 0);
	return loop->dns->search.is_done;
}

/* Return the record of a name, or NULL if it has been replaced. */
static __always_inline struct dns_name *name_by_id(const struct dns_context *dns, __u64 id)
{
	struct dns_set_key key = set_key(dns, (__u16)(id >> 8));
	struct dns_name *name = bpf_map_lookup_elem(&cilia_dns_names, &key);

	if (!name || !id)
		return NULL;
	name += bounded(id & 0xff, DNS_WAYS_NAME);
	return *(volatile __u64 *)&name->id == id ? name : NULL;
}
