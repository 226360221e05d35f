/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Lookup of the names under which a pod has learnt an address. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/copy.h"
#include "lib/dns/context.h"
#include "lib/dns/sets.h"
#include "maps/dns_cache.h"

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

/* Mark `dns->name_id` as the name of a flow, so that other names are evicted first. */
__noinline int keep_name(const struct dns_context *dns)
{
	struct dns_name *name;

	if (!dns)
		return 0;
	name = name_by_id(dns, dns->name_id);
	if (name && (!name->has_flows || (__s64)(dns->now_ns - name->used_ns) > YOUNG_NS)) {
		name->has_flows = true;
		name->used_ns = dns->now_ns;
	}
	return 0;
}

static long collect_name(__u32 way, struct dns_loop *loop)
{
	const struct dns_address *record =
	    (struct dns_address *)loop->set + bounded(way, DNS_WAYS_ADDRESS);
	__u64 name = *(const volatile __u64 *)&record->name;
	struct dns_context *dns = loop->dns;

	memory_barrier();
	if (!record->learnt_ns)
		return LOOP_BREAK;
	if (!is_same_address(&record->address, &dns->address) || record->expires <= seconds_of(dns))
		return LOOP_CONTINUE;
	memory_barrier();
	if (record->name == name)
		dns->candidate[bounded(dns->candidates++, MAX_CANDIDATES)] = name;
	return LOOP_CONTINUE;
}

/* Append the names under which `dns->address` has not expired to `dns->candidate`. */
__noinline int find_names(struct dns_context *dns)
{
	const struct dns_cache *cache;
	struct dns_set_key key;
	struct dns_loop loop;

	if (!dns)
		return 0;
	key = set_key(dns, 0);
	cache = bpf_map_lookup_elem(&cilia_dns_caches, &key);
	if (!cache)
		return 0;
	dns->sizes = *cache;
	key.set = address_set_of(dns);
	loop = (struct dns_loop){dns, bpf_map_lookup_elem(&cilia_dns_addresses, &key)};
	if (loop.set)
		bpf_loop(DNS_WAYS_ADDRESS, collect_name, &loop, 0);
	return 0;
}
