/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* DNS caches: the names that each pod has looked up, their addresses, and its open queries.
 *
 * A pod has two caches. Answers that a DNS rule covers go to the trusted cache, which policy reads.
 * Other answers go to the observed cache, which names the destinations of flow events. Policy reads
 * an observed name only while a DNS rule covers the server that answered (lib/dns/adopt.h).
 *
 * A cache has a fixed number of sets, each allocated on first use. A hash selects a record's home
 * set, and a record that does not fit there goes to a following set (lib/dns/probe.h). That bounds
 * a pod's memory without garbage collection, and no pod can evict the records of another. A pod is
 * identified by the ifindex of its veth's host end, which the kernel does not reuse.
 *
 * Writers: the programs. The agent deletes the sets of deleted pods. Lifetime: pinned; outlives the
 * agent. Times are CLOCK_MONOTONIC. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

/* Records per set. The numbers are chosen so that a set fills one of the kernel's allocation
 * sizes. */
enum dns_ways {
	DNS_WAYS_NAME = 14,
	DNS_WAYS_ADDRESS = 24,
	DNS_WAYS_QUERY = 56,
};

/* Sets per pod. The size of a cache is configurable (lib/base/config.h). The maps have space for
 * one full cache per pod, and for the OBSERVED sets of its second cache. */
enum dns_sets {
	DNS_SETS_OBSERVED_NAMES = 8,
	DNS_SETS_OBSERVED_ADDRESSES = 16,
	DNS_SETS_QUERIES = 32,
};

struct dns_set_key {
	__u32 ifindex;
	__u16 set;       /* 0 in cilia_dns_caches; enum dns_kind in cilia_dns_overflow */
	__u8 is_trusted; /* 0 in cilia_dns_queries */
	__u8 pad;
};

/* Size of a cache. It is fixed when the cache is created, so that a change of the settings loses no
 * record. */
struct dns_cache {
	__u16 name_sets;
	__u16 address_sets;
};

/* A name in lower case without the final dot, padded with zeros. A byte that is not a letter, a
 * digit, '-' or '_' is stored as '?'. */
struct dns_text {
	__u8 byte[256];
};

/* Clear only if all of a record's addresses come from an administrator's resolver. The answers of
 * other servers go to a second record. Releases without domainNames always set this bit. */
#define NAME_OF_ANY_SERVER (1ULL << 24)

struct dns_name {
	__u64 used_ns; /* latest answer or use; a writer claims the record by swapping it */
	/* Bits 0 to 7 are the record's position, 8 to 23 its set, 24 is NAME_OF_ANY_SERVER, and the
	 * others are random. 0: the record is unused, or being written. */
	__u64 id;
	__u32 expires;   /* second in which its last address expires */
	__u16 addresses; /* addresses learnt so far; stops at ROTATING_ADDRESSES */
	__u8 length;
	__u8 has_flows; /* policy has allowed a flow by this name */
	struct dns_text text;
};

struct dns_address {
	__u64 learnt_ns; /* latest answer; a writer claims the record by swapping it */
	__u64 name;      /* `id` of the question's name; 0: unused, or being written */
	struct address address;
	__u32 expires;         /* end of the grace period after the TTL or a flow */
	__u32 ttl : 31;        /* TTL of the latest answer, in seconds */
	__u32 is_rotating : 1; /* its name has had many addresses, so it is evicted first */
};

enum dns_kind {
	DNS_KIND_NAMES = 0,
	DNS_KIND_ADDRESSES = 1,
};

enum dns_search {
	DNS_SEARCH_SETS = 128,   /* a record is fewer than this many sets after its home */
	DNS_SEARCH_NAMES = 1792, /* names of one address that policy considers */
};

/* State of the names or the addresses of a cache, from when one of their sets is full. */
struct dns_overflow {
	__u64 max_rank; /* records up to this rank may be evicted, during second `ranked` */
	__u32 ranked;
	__u32 evicted; /* second in which a record that was still valid was last evicted */
	/* Upper bound of the records' distances from their home, by home modulo the length. */
	__u32 reach[DNS_SEARCH_SETS];
};

struct dns_name_set {
	__u8 byte[DNS_WAYS_NAME * sizeof(struct dns_name)];
};

struct dns_address_set {
	__u8 byte[DNS_WAYS_ADDRESS * sizeof(struct dns_address)];
};

/* Each query is a 64-bit word. The upper half is a hash of its flow, ID and question, and the lower
 * half is its time in microseconds. */
struct dns_query_set {
	__u8 byte[DNS_WAYS_QUERY * sizeof(__u64)];
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 8192);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct dns_set_key);
	__type(value, struct dns_cache);
} cilia_dns_caches SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct dns_set_key);
	__type(value, struct dns_name_set);
} cilia_dns_names SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 32768);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct dns_set_key);
	__type(value, struct dns_address_set);
} cilia_dns_addresses SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct dns_set_key);
	__type(value, struct dns_query_set);
} cilia_dns_queries SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 8192);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct dns_set_key);
	__type(value, struct dns_overflow);
} cilia_dns_overflow SEC(".maps");
