/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Per-CPU cache of policy denials for new flows.
 *
 * The key is the flow's key without the source port. A hit skips the endpoint, ipcache and policy
 * lookups, which makes a flood of denied packets cheap. Any update of cilia_change invalidates all
 * entries. A new denial replaces the one with the same hash, and never takes a conntrack slot. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/ct/key.h"
#include "lib/parse/cursor.h"
#include "lib/parse/icmp.h"
#include "lib/parse/tunnel.h"
#include "lib/table/search.h"
#include "lib/trace/event.h"
#include "maps/address.h"
#include "maps/event.h"
#include "maps/identity.h"

#define DENIAL_BITS 8

struct denial {
	struct ct_key flow; /* the source port is 0 */
	struct tunnel_source
	    source;         /* from the overlay: the sending node and the source identity */
	__u32 path;         /* see denial_path() */
	__u32 stamp;        /* see cilia_change */
	__u32 ifindex;      /* device that the packets arrive on */
	__u8 mac[ETH_ALEN]; /* their source MAC address */
	__u8 reason;        /* enum drop_reason; 0: the entry is unused */
	__u8 pad[5];
	struct event event; /* template for the fast path */
	struct event_info info;
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1 << DENIAL_BITS);
	__type(key, __u32);
	__type(value, struct denial);
} cilia_precedents SEC(".maps");

static __always_inline __u32 denial_path(__u32 family, __u32 hook, __u32 from)
{
	return family << 16 | hook << 8 | from;
}

/* Return one word of a flow's key, without the port of side `from`. */
static __always_inline __u64 denial_word(__u32 family, const struct ct_key *key, __u32 from,
					 int index)
{
	return index < key_words(family) - 1 ? key->word[index]
					     : key->word[index] & ~(0xffffULL << 16 * (from & 1));
}

/* Return the cache entry that a flow hashes to. `family` must be a constant, here and below. */
static __always_inline struct denial *denial_at(__u32 family, const struct ct_key *key, __u32 from)
{
	__u64 hash = 0;
	__u32 index;

	for (int i = 0; i < key_words(family); i++)
		hash = (hash ^ denial_word(family, key, from, i)) * TAG_PRIME_1;
	index = hash >> (64 - DENIAL_BITS);
	return bpf_map_lookup_elem(&cilia_precedents, &index);
}

/* Return the valid denial of a frame that side `from` of a flow sent, or NULL. */
static __always_inline struct denial *find_denial(struct __sk_buff *ctx, __u32 family,
						  const struct ct_key *key, __u32 from, __u32 hook,
						  const struct tunnel_source *source)
{
	struct denial *denial = denial_at(family, key, from);

	if (!denial || !denial->reason || !is_stamp_valid(denial->stamp, read_change_counter(), 0))
		return NULL;
	for (int i = 0; i < key_words(family); i++)
		if (denial_word(family, key, from, i) != denial->flow.word[i])
			return NULL;
	if (denial->path != denial_path(family, hook, from) ||
	    denial->source.node != source->node || denial->source.identity != source->identity)
		return NULL;
	return denial->ifindex == ctx->ifindex && has_mac(ctx, denial->mac) ? denial : NULL;
}

/* Return the source of a packet as the cache knows it. Only the tunnel key tells a client that
 * Cilium relays from Cilium's node itself. */
static __always_inline struct tunnel_source denial_source(const struct packet *packet)
{
	bool is_world = has_cilium_nodes && packet->is_forwarded;

	return (struct tunnel_source){is_world ? IDENTITY_WORLD : packet->identity, packet->tunnel};
}

/* Return the cached denial of a packet that has no conntrack entry, or NULL. */
static __always_inline const struct denial *
denial_of(struct __sk_buff *ctx, const struct packet *packet, const struct ct_lookup *lookup)
{
	struct tunnel_source source = denial_source(packet);
	const struct denial *denial =
	    packet->family == 6
		? find_denial(ctx, 6, &lookup->key, lookup->from, packet->hook, &source)
		: find_denial(ctx, 4, &lookup->key, lookup->from, packet->hook, &source);

	return !denial || packet->is_error || is_icmp_reply(packet) ? NULL : denial;
}

/* Write the key of a flow into its cache entry, and return the entry. */
static __always_inline struct denial *claim_denial(__u32 family, const struct ct_lookup *lookup)
{
	struct denial *denial = denial_at(family, &lookup->key, lookup->from);

	for (int i = 0; denial && i < key_words(family); i++)
		denial->flow.word[i] = denial_word(family, &lookup->key, lookup->from, i);
	return denial;
}

/* Cache the denial of a new flow. The frame must be unchanged. */
__noinline int cache_denial(struct __sk_buff *ctx, const struct packet *packet,
			    const struct ct_lookup *lookup, const struct event_info *info,
			    __u32 reason)
{
	const struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));
	struct denial *denial;

	if (!packet || !lookup || !info || !ethernet)
		return 0;
	denial = packet->family == 6 ? claim_denial(6, lookup) : claim_denial(4, lookup);
	if (!denial)
		return 0;
	denial->source = denial_source(packet);
	denial->path = denial_path(packet->family, packet->hook, lookup->from);
	denial->stamp = make_stamp(lookup->change_counter, 0);
	denial->ifindex = ctx->ifindex;
	copy_mac(denial->mac, ethernet->h_source);
	denial->reason = reason;
	denial->info = *info;
	fill_packet(&denial->event, packet);
	fill_event_info(&denial->event, info);
	denial->event.kind = EVENT_DROP;
	denial->event.reason = reason;
	denial->event.ifindex = ctx->ifindex;
	denial->event.frontend = (struct address){};
	denial->event.frontend_port = 0;
	return 0;
}
