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
#include "lib/dns/context.h"
#include "lib/dns/parse.h"
#include "lib/dns/sets.h"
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

static long rank_name(__u32 way, struct dns_loop *loop)
{
	const struct dns_name *name = (struct dns_name *)loop->set + bounded(way, DNS_WAYS_NAME);
	__u64 used_ns = *(const volatile __u64 *)&name->used_ns;
	struct dns_context *dns = loop->dns;

	memory_barrier();
	if (name->id && name->length == dns->name_length && is_same_text(&name->text, &dns->name))
		return offer_same(dns, way, used_ns);
	if (name->expires > seconds_of(dns))
		return offer_other(dns, way, used_ns, RANK_LIVE);
	return offer_other(dns, way, used_ns, name->has_flows ? RANK_SPARE : RANK_EXPIRED);
}

static long store_name(__u32 attempt, struct dns_loop *outer)
{
	struct dns_context *dns = outer->dns;
	__u32 set = set_of(dns->message.question, dns->sizes.name_sets);
	struct dns_name *name = find_or_create(&cilia_dns_names, set_key(dns, set), &EMPTY_SET);
	struct dns_loop loop;

	(void)attempt;
	if (!name)
		return LOOP_CONTINUE;
	loop = (struct dns_loop){dns, name};
	rank_records(&loop, DNS_WAYS_NAME, rank_name);
	name += bounded(dns->search.way, DNS_WAYS_NAME);
	if (!claim_record(dns, &name->used_ns, dns->now_ns))
		return LOOP_CONTINUE;
	if (dns->search.rank != RANK_SAME) {
		name->id = 0;
		memory_barrier();
		copy_words(&name->text, &dns->name, sizeof(name->text));
		name->length = dns->name_length;
		name->expires = name->addresses = name->has_flows = 0;
		memory_barrier();
		name->id = (mix_hash(dns->now_ns, bpf_get_prandom_u32()) | 1) << 24 | set << 8 |
			   dns->search.way;
	}
	if (name->expires < dns->expires)
		name->expires = dns->expires;
	dns->name_id = name->id;
	dns->name_addresses = name->addresses;
	return LOOP_BREAK;
}

static long rank_address(__u32 way, struct dns_loop *loop)
{
	const struct dns_address *record =
	    (struct dns_address *)loop->set + bounded(way, DNS_WAYS_ADDRESS);
	__u64 learnt_ns = *(const volatile __u64 *)&record->learnt_ns;
	struct dns_context *dns = loop->dns;

	memory_barrier();
	if (record->name == dns->name_id && is_same_address(&record->address, &dns->address))
		return offer_same(dns, way, learnt_ns);
	if (learnt_ns == dns->now_ns) /* an address of the same answer */
		return LOOP_CONTINUE;
	if (record->expires <= seconds_of(dns))
		return offer_other(dns, way, learnt_ns, RANK_EXPIRED);
	return offer_other(dns, way, learnt_ns, record->is_rotating ? RANK_SPARE : RANK_LIVE);
}

static long store_address(__u32 attempt, struct dns_loop *outer)
{
	struct dns_context *dns = outer->dns;
	struct dns_address *record =
	    find_or_create(&cilia_dns_addresses, set_key(dns, address_set_of(dns)), &EMPTY_SET);
	struct dns_loop loop;

	(void)attempt;
	if (!record)
		return LOOP_CONTINUE;
	loop = (struct dns_loop){dns, record};
	rank_records(&loop, DNS_WAYS_ADDRESS, rank_address);
	if (dns->search.rank == ~0ULL)
		return LOOP_BREAK;
	record += bounded(dns->search.way, DNS_WAYS_ADDRESS);
	if (!claim_record(dns, &record->learnt_ns, dns->now_ns))
		return LOOP_CONTINUE;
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
	if (!retry_claim(loop, store_address))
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
	dns->expires = seconds_of(dns) + 1 + dns->message.ttl + dns_grace_seconds;
	if (!open_cache(dns) || !retry_claim(&loop, store_name))
		return false;
	bpf_loop(dns->message.records, learn_record, &loop, 0);
	name = name_by_id(dns, dns->name_id);
	if (!name)
		return false;
	name->addresses =
	    dns->name_addresses < ROTATING_ADDRESSES ? dns->name_addresses : ROTATING_ADDRESSES;
	return !dns->message.addresses;
}
