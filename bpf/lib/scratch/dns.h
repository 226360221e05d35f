/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Working memory of the DNS code.
 *
 * The loops are bpf_loop() callbacks that keep their variables here. The verifier does not track
 * these values, so it checks each loop body only once.
 */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/lookup/policy.h"
#include "lib/trace/event.h"
#include "maps/address.h"
#include "maps/dns_cache.h"
#include "maps/dns_event.h"
#include "maps/dns_pattern.h"
#include "maps/dns_proxy.h"
#include "maps/dns_use.h"
#include "maps/policy.h"

#define LOOP_CONTINUE 0
#define LOOP_BREAK    1
#define HASH_PRIME    0x9e3779b97f4a7c15
#define DNS_MAX_LABEL 63

/* A name that is being read from a message. */
struct name_reader {
	__u64 hash; /* hash of the labels read so far, in lower case */
	__u32 offset;
	__u32 start; /* where the current labels began; a pointer must lead further back */
	__u32 end;   /* offset after the name's first pointer or last label; 0: not reached yet */
	__u32 length;
	__u64 is_complete;
};

enum record_use {
	RECORD_IGNORED,
	RECORD_ALIAS,   /* a CNAME that has not been followed */
	RECORD_ADDRESS, /* an A or AAAA record */
	RECORD_WANTED,  /* an address of the question's name or of one of its aliases */
};

/* A record of the answer section. Names are stored as their hashes. */
struct dns_record {
	__u64 owner;
	__u64 target; /* the name that a CNAME points to */
	__u32 ttl;
	__u16 offset; /* offset of the record's data in the message */
	__u8 bytes;
	__u8 use; /* enum record_use */
};

struct dns_message {
	/* Both buffers are padded, so that a label that starts at their last offset fits. */
	__u8 byte[DNS_LIMIT_BYTES + DNS_MAX_LABEL + 1];
	__u8 text[sizeof(struct dns_text) + DNS_MAX_LABEL + 1]; /* the name that was read last */
	__u32 bytes;
	__u32 is_partial; /* `byte` has only the beginning of the message */
	__u32 offset;     /* offset of the next record */
	__u32 question_end;
	__u64 question; /* hash of the question's name */
	__u64 owner;    /* the name of the CNAME chain whose records are being collected */
	__u64 alias;    /* the next name of that chain; 0: none */
	__u32 records;
	__u32 addresses; /* records that are RECORD_WANTED */
	__u32 ttl;       /* lowest TTL of those records and of the CNAME chain */
	__u32 pad;
	struct name_reader reader;
	struct dns_record record[DNS_LIMIT_RECORDS];
};

/* The DNS or toFQDNs rules that apply to a flow, and the state of matching a name against them. */
struct name_rules {
	__u64 automaton[SHAPES];
	__u64 running; /* the automaton that is reading the name */
	__u32 count;
	__u32 started; /* automata that have been run */
	__u32 unread;  /* characters that the running automaton has not read yet */
	__u32 state;
	__u32 pattern;
	__u32 cookie;
	__u8 matches[SHAPES]; /* enum match_bits of each rule */
	__u8 match;           /* enum match_bits of the rule that `cookie` belongs to */
	__u8 unites;          /* run all parts, and OR their results */
	__u32 parts;          /* parts of the running automaton that have been started */
};

/* State of a search in a cache, for an existing record or else for a record to replace. */
struct set_search {
	__u64 rank;  /* rank of the best record so far; the lowest wins, and RANK_SAME is a hit */
	__u64 claim; /* its first word, for the compare-and-swap */
	__u16 way;
	__u16 distance; /* from the home set */
	__u32 is_done;
};

/* State of a walk through the sets that follow a home set. */
struct set_probe {
	__u32 kind; /* enum dns_kind */
	__u32 sets;
	__u32 home;
	__u32 distance; /* of the current set */
	__u32 pass;     /* enum probe_pass */
	__u32 young;    /* young records that the pass has met */
	__u32 failures;
	__u32 steps; /* further sets that were read for the whole answer */
};

/* The names under which a pod has learnt an address. */
struct name_candidates {
	/* An address counts if it expires after this second. The index is `is_trusted`. */
	__u32 valid_at[2];
	__u32 extend_to; /* addresses that are found expire no earlier than this */
	__u32 count;
	__u32 observed;                  /* how many of them are observed names */
	__u16 has_skipped;               /* `for_domain_names` has excluded one of them */
	__u16 for_domain_names;          /* only those from an administrator's resolver count */
	__u64 id[DNS_SEARCH_NAMES];      /* with flags of name_lookup.h; 0: rejected */
	__u32 expires[DNS_SEARCH_NAMES]; /* of the address under that name */
};

struct dns_context {
	struct dns_text name __attribute__((aligned(8)));
	__u64 name_id;
	__u64 now_ns;
	struct address address;
	struct dns_set_key pod; /* the cache in use */
	struct dns_cache sizes;
	__u32 name_length;
	__u32 expires; /* expiry time of the addresses that are being learnt */
	__u32 query_hash;
	__u32 now_us;
	__u32 latency_us;
	__u16 endpoint;
	__u16 name_addresses;
	__u32 is_admin_resolver; /* the server of the latest find_dns_rules() */
	struct dns_server server __attribute__((aligned(8)));
	struct set_search search;
	struct set_probe probe;
	struct name_rules rules;
	struct policy_query query __attribute__((aligned(8)));
	struct policy_result plain; /* the verdict on the flow without its DNS rules */
	struct dns_message message;
	struct packet packet; /* the query to respond to, or the TCP proxy's message */
	/* Only for inspect_dns, which has no pipeline. */
	struct dns_request request;
	struct event_info info;
	struct name_candidates candidates;
	/* socket_of() is running, so host_lookup must hide no socket. The flag is in this map
	 * because from_uplink can use no further one. */
	__u64 seeks_socket;
};

/* Packets may interrupt a program that a process runs, so each process has its own context. */
enum dns_user {
	DNS_FOR_PACKETS,
	DNS_FOR_PROXY,
	DNS_FOR_AGENT,
	DNS_USERS,
};

/* The last element holds a struct pipeline, because from_uplink can use no further map. */
#define PIPELINE_SCRATCH DNS_USERS

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, DNS_USERS + 1);
	__type(key, __u32);
	__type(value, struct dns_context);
} cilia_workspace SEC(".maps");

/* Argument of the callbacks. */
struct dns_loop {
	struct dns_context *dns;
	void *set;
};

static __always_inline struct dns_context *dns_context(__u32 user)
{
	return bpf_map_lookup_elem(&cilia_workspace, &user);
}

/* Return `index`, which must be below `size`, in a form whose bound the verifier can prove. */
static __always_inline __u64 bounded(__u64 index, __u64 size)
{
	barrier_var(index);
	if (!(size & (size - 1)))
		index &= size - 1;
	else
		asm volatile("if %0 < %1 goto +1; %0 = 0" : "+r"(index) : "r"(size));
	barrier_var(index);
	return index;
}

static __always_inline __u64 mix_hash(__u64 hash, __u64 word)
{
	hash = (hash ^ word) * HASH_PRIME;
	return hash ^ hash >> 32;
}

static __always_inline __u64 mix_address(__u64 hash, const struct address *address)
{
	return mix_hash(mix_hash(hash, ((const __u64 *)address)[0]), ((const __u64 *)address)[1]);
}

static __always_inline void count_dns(__u32 outcome)
{
	__u64 *counter = bpf_map_lookup_elem(&cilia_dns_metrics, &outcome);

	if (counter)
		(*counter)++;
}
