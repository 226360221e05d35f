/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Stores the name and the addresses of a parsed DNS answer in the pod's cache. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/config.h"
#include "lib/base/copy.h"
#include "lib/dns/parse.h"
#include "lib/dns/probe.h"
#include "lib/dns/server.h"
#include "lib/dns/sets.h"
#include "lib/dns/use.h"
#include "lib/scratch/dns.h"
#include "maps/dns_cache.h"

/* Once a name has had this many addresses, its further addresses are evicted first. A name whose
 * addresses change constantly, such as an object store's, then cannot displace the pod's other
 * names. */
#define ROTATING_ADDRESSES 256

static __always_inline bool is_same_text(const struct dns_text *one, const struct dns_text *other)
{
	__u64 difference = 0;

#pragma unroll
	for (__u32 i = 0; i < sizeof(*one) / 8; i++) {
		difference |= ((const volatile __u64 *)one)[i] ^ ((const volatile __u64 *)other)[i];
		barrier_var(difference);
	}
	return !difference;
}

static __always_inline enum record_class class_of_name(const struct dns_context *dns,
						       const struct dns_name *name)
{
	if (!name->id)
		return RANK_YOUNG;
	if (is_kept(dns, name->id, ~0U))
		return name->has_flows ? RANK_NEEDED : RANK_USED;
	if (name->expires > seconds_of(dns))
		return name->has_flows ? RANK_USED : RANK_LIVE;
	return name->has_flows ? RANK_SPARE : RANK_EXPIRED;
}

static __always_inline enum record_class class_of_address(const struct dns_context *dns,
							  const struct dns_address *record)
{
	const struct dns_name *name;

	if (!record->name)
		return RANK_YOUNG;
	name = name_by_id(dns, record->name);
	if (!name)
		return RANK_EXPIRED;
	if (record->expires <= seconds_of(dns) && !is_kept(dns, record->name, record->expires))
		return RANK_EXPIRED;
	if (record->is_rotating)
		return record->expires > seconds_of(dns) ? RANK_ROTATING : RANK_SPARE;
	return class_of_name(dns, name);
}

/* Return NAME_OF_ANY_SERVER or 0, for the answer that is being learnt. */
static __always_inline __u64 origin_of_answer(const struct dns_context *dns)
{
	return (~dns->is_admin_resolver & 1) * NAME_OF_ANY_SERVER;
}

static long rank_name(__u32 way, struct dns_loop *loop)
{
	const struct dns_name *name = (struct dns_name *)loop->set + bounded(way, DNS_WAYS_NAME);
	__u64 used_ns = *(const volatile __u64 *)&name->used_ns;
	struct dns_context *dns = loop->dns;

	memory_barrier();
	if (!used_ns)
		return offer_unused(dns, way);
	if (name->id && name->length == dns->name_length && is_same_text(&name->text, &dns->name) &&
	    (name->id & NAME_OF_ANY_SERVER) == origin_of_answer(dns) &&
	    (dns->pod.is_trusted || is_same_server(dns, name->id)))
		return offer_same(dns, way, used_ns);
	if (dns->probe.pass == PASS_FIND)
		return LOOP_CONTINUE;
	return offer_other(dns, way, used_ns, class_of_name(dns, name));
}

static long store_name(__u32 step, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;
	struct dns_name *name =
	    probe_set(dns, &cilia_dns_names, DNS_WAYS_NAME, sizeof(*name), rank_name);

	(void)step;
	if (!name)
		return probe_again(dns);
	if (dns->search.rank != RANK_SAME) {
		name->id = 0;
		memory_barrier();
		copy_words(&name->text, &dns->name, sizeof(name->text));
		name->length = dns->name_length;
		name->expires = name->addresses = name->has_flows = 0;
		dns->name_id = (mix_hash(dns->now_ns, bpf_get_prandom_u32()) | 1) << 25 |
			       origin_of_answer(dns) | probed_set(dns, dns->search.distance) << 8 |
			       dns->search.way;
		store_server(dns);
		memory_barrier();
		name->id = dns->name_id;
	}
	if (name->expires < dns->expires)
		name->expires = dns->expires;
	dns->name_id = name->id;
	dns->name_addresses = name->addresses;
	forget_other_server(dns);
	return LOOP_BREAK;
}

static long rank_address(__u32 way, struct dns_loop *loop)
{
	const struct dns_address *record =
	    (struct dns_address *)loop->set + bounded(way, DNS_WAYS_ADDRESS);
	__u64 learnt_ns = *(const volatile __u64 *)&record->learnt_ns;
	struct dns_context *dns = loop->dns;

	memory_barrier();
	if (!learnt_ns)
		return offer_unused(dns, way);
	if (record->name == dns->name_id && is_same_address(&record->address, &dns->address))
		return offer_same(dns, way, learnt_ns);
	/* The addresses of one answer have the same time, and do not evict each other. */
	if (dns->probe.pass == PASS_FIND || learnt_ns == dns->now_ns)
		return LOOP_CONTINUE;
	return offer_other(dns, way, learnt_ns, class_of_address(dns, record));
}

static long store_address(__u32 step, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;
	struct dns_address *record =
	    probe_set(dns, &cilia_dns_addresses, DNS_WAYS_ADDRESS, sizeof(*record), rank_address);

	(void)step;
	if (!record)
		return probe_again(dns);
	record->ttl = dns->message.ttl;
	if (dns->search.rank == RANK_SAME) {
		/* Another process of the pod may still rely on a longer TTL. */
		if (record->expires < dns->expires)
			record->expires = dns->expires;
		return LOOP_BREAK;
	}
	record->name = 0;
	memory_barrier();
	record->address = dns->address;
	record->expires = dns->expires;
	record->is_rotating = dns->name_addresses++ >= ROTATING_ADDRESSES;
	memory_barrier();
	record->name = dns->name_id;
	return LOOP_BREAK;
}

static long learn_record(__u32 index, struct dns_loop *loop)
{
	struct dns_context *dns = loop->dns;
	const struct dns_record *record = &dns->message.record[bounded(index, DNS_LIMIT_RECORDS)];
	const void *data = bytes_at(&dns->message, record->offset);

	if (record->use != RECORD_WANTED)
		return LOOP_CONTINUE;
	if (record->bytes == sizeof(struct address))
		dns->address = *(const struct address *)data;
	else
		map_ipv4(&dns->address, *(const __be32 *)data);
	begin_probe(dns, DNS_KIND_ADDRESSES, address_set_of(dns), dns->sizes.address_sets);
	bpf_loop(PROBE_STEPS, store_address, loop, 0);
	if (!dns->search.is_done)
		return LOOP_BREAK;
	dns->message.addresses--;
	return LOOP_CONTINUE;
}

/* Store the addresses that parse_answers() has found; returns false unless all are stored. */
__noinline bool learn_addresses(struct dns_context *dns)
{
	struct dns_name *name;
	struct dns_loop loop;

	if (!dns || !dns->message.addresses)
		return true;
	loop.dns = dns;
	dns->expires = end_of_grace(dns) + dns->message.ttl;
	dns->probe.steps = 0;
	if (!open_cache(dns))
		return false;
	begin_probe(dns, DNS_KIND_NAMES, set_of(dns->message.question, dns->sizes.name_sets),
		    dns->sizes.name_sets);
	bpf_loop(PROBE_STEPS, store_name, &loop, 0);
	if (!dns->search.is_done)
		return false;
	bpf_loop(dns->message.records, learn_record, &loop, 0);
	name = name_by_id(dns, dns->name_id);
	if (!name)
		return false;
	name->addresses =
	    dns->name_addresses < ROTATING_ADDRESSES ? dns->name_addresses : ROTATING_ADDRESSES;
	return !dns->message.addresses;
}
