/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookup of the names under which a pod has learnt an address. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/copy.h"
#include "lib/dns/probe.h"
#include "lib/dns/sets.h"
#include "lib/dns/use.h"
#include "lib/scratch/dns.h"
#include "maps/dns_cache.h"

/* Marks the ID of a name of the observed cache, where IDs of both caches are mixed. */
#define OBSERVED_NAME 0x80ULL
/* Marks a candidate whose server is now an administrator's resolver. */
#define ADOPTED_FROM_RESOLVER 0x40ULL

/* Copy the text of `dns->name_id` to `dns->name`; returns false if the name is gone. */
__noinline bool load_name(struct dns_context *dns)
{
	const struct dns_name *name;

	if (!dns)
		return false;
	name = name_by_id(dns, dns->name_id);
	if (!name)
		return false;
	memory_barrier();
	copy_words(&dns->name, &name->text, sizeof(dns->name));
	dns->name_length = name->length;
	memory_barrier();
	return name->id == dns->name_id;
}

static __always_inline void add_candidate(struct name_candidates *candidates, __u64 id,
					  __u32 expires)
{
	__u64 index = candidates->count;

	barrier_var(index);
	if (index >= DNS_SEARCH_NAMES)
		return;
	candidates->id[index] = id;
	candidates->expires[index] = expires;
	candidates->count++;
	candidates->observed += !!(id & OBSERVED_NAME);
}

/* Make a candidate the current name, and its cache the current cache. */
static __always_inline void select_candidate(struct dns_context *dns, __u32 index)
{
	__u64 id = dns->candidates.id[bounded(index, DNS_SEARCH_NAMES)];

	dns->pod.is_trusted = !(id & OBSERVED_NAME);
	dns->name_id = id & ~(OBSERVED_NAME | ADOPTED_FROM_RESOLVER);
}

static __always_inline bool is_from_admin_resolver(const struct dns_context *dns, __u32 index)
{
	__u64 id = dns->candidates.id[bounded(index, DNS_SEARCH_NAMES)];

	return (id & (NAME_OF_ANY_SERVER | ADOPTED_FROM_RESOLVER)) != NAME_OF_ANY_SERVER;
}

/* Record that a flow uses the selected candidate. */
static __always_inline void keep_candidate(struct dns_context *dns, __u32 index, bool is_by_rule)
{
	keep_name(dns, dns->candidates.expires[bounded(index, DNS_SEARCH_NAMES)], is_by_rule);
}

static long collect_name(__u32 way, struct dns_loop *loop)
{
	struct dns_address *record =
	    (struct dns_address *)loop->set + bounded(way, DNS_WAYS_ADDRESS);
	__u64 name = *(const volatile __u64 *)&record->name;
	struct dns_context *dns = loop->dns;
	__u32 expires;

	memory_barrier();
	if (!record->learnt_ns) {
		dns->search.is_done = true;
		return LOOP_BREAK;
	}
	if (!is_same_address(&record->address, &dns->address))
		return LOOP_CONTINUE;
	expires = record->expires;
	if (expires <= dns->candidates.valid_at[bounded(dns->pod.is_trusted, 2)] &&
	    !is_kept(dns, name, expires))
		return LOOP_CONTINUE;
	memory_barrier();
	if (record->name != name)
		return LOOP_CONTINUE;
	if (expires < dns->candidates.extend_to)
		__sync_val_compare_and_swap(&record->expires, expires, dns->candidates.extend_to);
	add_candidate(&dns->candidates, dns->pod.is_trusted ? name : name | OBSERVED_NAME, expires);
	return LOOP_CONTINUE;
}

static long collect_set(__u32 distance, struct dns_loop *outer)
{
	struct dns_context *dns = outer->dns;
	struct dns_set_key key = set_key(dns, probed_set(dns, distance));
	struct dns_loop loop = {dns, bpf_map_lookup_elem(&cilia_dns_addresses, &key)};
	struct dns_overflow *overflow;

	if (!loop.set)
		return LOOP_BREAK;
	bpf_loop(DNS_WAYS_ADDRESS, collect_name, &loop, 0);
	if (dns->search.is_done)
		return LOOP_BREAK;
	key.set = DNS_KIND_ADDRESSES;
	overflow = bpf_map_lookup_elem(&cilia_dns_overflow, &key);
	return overflow && distance < *reach_of(dns, overflow) ? LOOP_CONTINUE : LOOP_BREAK;
}

/* Select one of the pod's caches, and the home set of `dns->address`; returns false if the pod has
 * no such cache. */
__noinline bool select_home(struct dns_context *dns, __u32 is_trusted)
{
	const struct dns_cache *cache;
	struct dns_set_key key;

	if (!dns)
		return false;
	dns->pod.is_trusted = is_trusted;
	key = set_key(dns, 0);
	cache = bpf_map_lookup_elem(&cilia_dns_caches, &key);
	if (!cache)
		return false;
	dns->sizes = *cache;
	begin_probe(dns, DNS_KIND_ADDRESSES, address_set_of(dns), cache->address_sets);
	return true;
}

/* Append the names under which `dns->address` is valid in one cache to `dns->candidates`. */
static __always_inline void find_names(struct dns_loop *loop, bool is_trusted)
{
	if (select_home(loop->dns, is_trusted))
		bpf_loop(loop->dns->probe.sets, collect_set, loop, 0);
}

/* Begin a search for the names of `address` in the caches of the pod behind `ifindex`.
 *
 * A flow that `is_open` may have begun since the last sweep, so its address need only have been
 * valid then. It may also be older than the rules, so an observed address counts at any age. */
__noinline int begin_lookup(struct dns_context *dns, __u32 ifindex, const struct address *address,
			    __u32 is_open)
{
	struct name_candidates *candidates;

	if (!dns || !address)
		return 0;
	candidates = &dns->candidates;
	dns->pod = (struct dns_set_key){.ifindex = ifindex};
	dns->address = *address;
	dns->now_ns = bpf_ktime_get_coarse_ns();
	candidates->count = candidates->observed = candidates->extend_to = 0;
	candidates->valid_at[true] = is_open ? last_sweep() : seconds_of(dns);
	candidates->valid_at[false] = is_open ? 0 : seconds_of(dns);
	return 0;
}
