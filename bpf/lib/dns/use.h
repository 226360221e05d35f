/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Keeps the names that flows use from expiring (maps/dns_use.h). */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/barrier.h"
#include "lib/base/config.h"
#include "lib/dns/sets.h"
#include "lib/scratch/dns.h"
#include "maps/dns_use.h"

static __always_inline __u32 last_sweep(void)
{
	__u32 zero = 0, *second = bpf_map_lookup_elem(&cilia_dns_swept, &zero);

	return second ? *second : 0;
}

static __always_inline __u32 end_of_grace(const struct dns_context *dns)
{
	return seconds_of(dns) + 1 + dns_grace_seconds;
}

/* Return the use record of a name, or NULL if it has none. */
static __always_inline struct dns_use *find_use(const struct dns_context *dns, __u64 id)
{
	struct dns_set_key key = set_key(dns, (__u16)(id >> 8));
	struct dns_use *use = bpf_map_lookup_elem(&cilia_dns_uses, &key);

	if (!use || !id)
		return NULL;
	use += bounded(id & 0xff, DNS_WAYS_NAME);
	if (*(volatile __u64 *)&use->name != id)
		return NULL;
	memory_barrier();
	return use;
}

/* Return the place of the use record of `dns->name_id`, or NULL if it cannot be allocated. */
static __always_inline struct dns_use *place_of_use(const struct dns_context *dns)
{
	struct dns_use *set =
	    find_or_create(&cilia_dns_uses, set_key(dns, (__u16)(dns->name_id >> 8)), &EMPTY_SET);

	return set ? set + bounded(dns->name_id & 0xff, DNS_WAYS_NAME) : NULL;
}

/* Return true if a name is in use, and already was when one of its addresses `expires`. */
static __always_inline bool is_kept(const struct dns_context *dns, __u64 id, __u32 expires)
{
	const struct dns_use *use = find_use(dns, id);

	return use && use->since <= expires && use->until > last_sweep();
}

/* Record that a flow uses `dns->name_id`, by an address that `expires`. `is_by_rule`: a toFQDNs
 * rule matches the name. */
__noinline int keep_name(const struct dns_context *dns, __u32 expires, __u32 is_by_rule)
{
	struct dns_name *name;
	struct dns_use *use;

	if (!dns)
		return 0;
	name = name_by_id(dns, dns->name_id);
	if (!name)
		return 0;
	if (is_by_rule && !name->has_flows)
		name->has_flows = true;
	if ((__s64)(dns->now_ns - name->used_ns) > (__s64)NS_PER_SECOND)
		name->used_ns = dns->now_ns;
	use = dns->pod.is_trusted ? place_of_use(dns) : find_use(dns, dns->name_id);
	if (!use)
		return 0;
	if (use->name != dns->name_id || use->until <= last_sweep())
		use->since = seconds_of(dns) + 1;
	if (use->since > expires)
		use->since = expires;
	memory_barrier();
	if (use->until != end_of_grace(dns))
		use->until = end_of_grace(dns);
	memory_barrier();
	if (dns->pod.is_trusted && use->name != dns->name_id) {
		use->server.port = 0; /* that server answered for another name */
		memory_barrier();
		use->name = dns->name_id;
	}
	return 0;
}
