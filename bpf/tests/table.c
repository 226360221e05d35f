// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The conntrack tables in isolation, for tests/bpf/table. Each frame carries a struct order after
 * its Ethernet header, and the program returns the result of the table operation. */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <bpf/bpf_helpers.h>

#include "lib/table/store.h"

char _license[] SEC("license") = "Dual BSD/GPL";

struct order {
	__u32 family;
	__u32 flags;
	__u32 idle;   /* ticks since the entry was last seen */
	__u32 cookie; /* cookie of the entry; must not be 0 */
	struct ct_key key;
};

static __always_inline struct order order_of(struct __sk_buff *ctx)
{
	struct order order = {};

	bpf_skb_load_bytes(ctx, ETH_HLEN, &order, sizeof(order));
	return order;
}

/* Return the cookie of a key's entry, 0 if there is none, or -1 if lookup_in() and find_slot()
 * disagree. */
SEC("tc")
int find(struct __sk_buff *ctx)
{
	struct order order = order_of(ctx);
	const struct ct_entry *entry =
	    order.family == 6 ? lookup_in(6, &order.key) : lookup_in(4, &order.key);
	__u32 cookie = entry ? entry->cookie : 0;

	entry = entry_at(order.family, find_slot(order.family, &order.key));
	return cookie == (entry ? entry->cookie : 0) ? (int)cookie : -1;
}

SEC("tc")
int store(struct __sk_buff *ctx)
{
	struct order order = order_of(ctx);
	struct ct_entry entry = {.cookie = order.cookie, .last_seen = coarse_now() - order.idle};

	return -store_entry(order.family, &order.key, &entry, order.flags);
}

SEC("tc")
int erase(struct __sk_buff *ctx)
{
	struct order order = order_of(ctx);

	return -remove_entry(order.family, &order.key);
}

/* CPUs race on KEYS IPv4 keys, which are numbered by their first word. The first LASTING keys are
 * replaced but never removed. */
#define LASTING 4
#define KEYS    48

enum fault {
	MISSED,
	TORN,
	FAULTS,
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, FAULTS);
	__type(key, __u32);
	__type(value, __u64);
} faults SEC(".maps");

static __always_inline int record_fault(__u32 fault)
{
	__u64 *count = bpf_map_lookup_elem(&faults, &fault);

	if (count)
		__sync_fetch_and_add(count, 1);
	return 0;
}

/* Read an entry as the data plane does, and count any fault. A field at the end of the entry is
 * trusted only if a field at its start, which is read afterwards, still belongs to the key. */
static __always_inline int check(const struct ct_key *key, __u32 number)
{
	const volatile struct ct_entry *entry = lookup_in(4, key);
	__u32 end;

	if (!entry)
		return number <= LASTING ? record_fault(MISSED) : 0;
	end = entry->service;
	return entry->stamp == number && end != number ? record_fault(TORN) : 0;
}

/* Insert, replace, remove or check one of the keys, at random. */
SEC("tc")
int churn(struct __sk_buff *ctx)
{
	__u32 random = bpf_get_prandom_u32(), number = 1 + (random >> 8) % KEYS;
	struct ct_entry entry = {.stamp = number, .service = number};
	struct ct_key key = {.word = {number}};

	(void)ctx;
	switch (random % 4) {
	case 0:
		return store_entry(4, &key, &entry, 0);
	case 1:
		return store_entry(4, &key, &entry, STORE_REPLACES);
	case 2:
		return number > LASTING ? remove_entry(4, &key) : 0;
	default:
		return check(&key, number);
	}
}
