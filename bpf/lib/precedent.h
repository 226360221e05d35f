/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Precedents: what was decided about a flow that a sender began towards {address, protocol, port}
 * holds for its next one there, from any port of its own, until something changes. A flood of
 * denied packets so costs little more than to read them, and a run of connections one question to
 * policy.
 *
 * Each CPU has precedents of its own, found by a hash: a later one takes the place of another. No
 * flow's entry makes room for one.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/address.h"
#include "lib/config.h"
#include "lib/conntrack.h"
#include "lib/cursor.h"
#include "lib/decision.h"
#include "lib/drop.h"
#include "lib/encap.h"
#include "lib/event.h"
#include "lib/icmp.h"
#include "lib/packet.h"
#include "lib/quota.h"

#define PRECEDENT_BITS 8

/* Beginning of a flow, as far as its verdict depends on it; beside device and MAC address. */
struct beginning {
	__u64 key[sizeof(union ct_key) / 8]; /* the flow's, without the sender's port */
	__u64 sender;                        /* from the overlay: its node and its identity */
	__u32 way;                           /* family, hook, and side of the key that sent it */
	__u32 pad;
};

struct precedent {
	struct beginning beginning;
	__u32 stamp;        /* see cilia_change */
	__u32 ifindex;      /* device by which the packets come */
	__u8 mac[ETH_ALEN]; /* sender's */
	__u8 reason;        /* enum drop_reason; 0: it was admitted */
	__u8 pad;
	struct event report; /* whoever follows it fills in what is its own */
	struct findings findings;
	__u32 made;            /* time, as lib/clock.h counts */
	__u32 generation;      /* admitted: without a tag */
	struct ct_entry entry; /* admitted: as the first packet left it */
};

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1 << PRECEDENT_BITS);
	__type(key, __u32);
	__type(value, struct precedent);
} cilia_precedents SEC(".maps");

/* Make the beginning of the flow with a key, whose side `from` sends at a hook; by the overlay from
 * `sender`. `family` is a constant. */
static __always_inline void begin(struct beginning *beginning, __u32 family,
				  const union ct_key *key, __u32 from, __u32 hook,
				  struct sender sender)
{
	const int last = key_words(family) - 1;

	for (int i = 0; i < last; i++)
		beginning->key[i] = key->word[i];
	beginning->key[last] = key->word[last] & ~(0xffffULL << 16 * (from & 1));
	beginning->sender = (__u64)sender.node << 32 | sender.identity;
	beginning->way = family << 16 | hook << 8 | from;
}

/* Place of the precedent of a beginning; NULL can't be. `family` is a constant. */
static __always_inline struct precedent *place_of(const struct beginning *beginning, __u32 family)
{
	__u64 hash = 0;
	__u32 index;

	for (int i = 0; i < key_words(family); i++)
		hash = (hash ^ beginning->key[i]) * TAG_PRIME_1;
	index = hash >> (64 - PRECEDENT_BITS);
	return bpf_map_lookup_elem(&cilia_precedents, &index);
}

/* Tell whether a frame's sender has this MAC address. */
static __always_inline bool has_mac(struct __sk_buff *ctx, const __u8 *mac)
{
	const __u16 *frame = frame_bytes(ctx, ETH_HLEN), *sender = frame + ETH_ALEN / 2;

	return frame && *(const __u32 *)sender == *(const __u32 *)mac &&
	       sender[2] == *(const __u16 *)(mac + 4);
}

/* Precedent of what a frame begins, as it holds at a word of cilia_change; NULL: none. `family` is
 * a constant. */
static __always_inline struct precedent *
precedent_of(struct __sk_buff *ctx, const struct beginning *one, __u32 family, __u32 word)
{
	struct precedent *precedent = place_of(one, family);
	const struct beginning *other;

	if (!precedent || !is_stamped(precedent->stamp, word, 0))
		return NULL;
	other = &precedent->beginning;
	for (int i = 0; i < key_words(family); i++)
		if (one->key[i] != other->key[i])
			return NULL;
	if (other->way != one->way || other->sender != one->sender)
		return NULL;
	return precedent->ifindex == ctx->ifindex && has_mac(ctx, precedent->mac) ? precedent
										  : NULL;
}

/* Make the beginning that a packet is, of the flow with this key. */
static __always_inline void beginning_of(const struct packet *packet, __u32 family,
					 const union ct_key *key, __u32 from,
					 struct beginning *beginning)
{
	begin(beginning, family, key, from, packet->hook,
	      (struct sender){packet->identity, packet->tunnel});
}

/* Drop a packet of no known flow if a precedent denies what it begins; tells whether it did.
 * Global, so that the verifier looks at it once. */
__noinline int drop_by_precedent(struct __sk_buff *ctx, const struct packet *packet,
				 const union ct_key *key, __u32 from)
{
	const struct precedent *precedent;
	struct beginning beginning;

	if (!packet || !key || packet->is_error || is_answer(packet))
		return false;
	if (packet->family == 6) {
		beginning_of(packet, 6, key, from, &beginning);
		precedent = precedent_of(ctx, &beginning, 6, change_word());
	} else {
		beginning_of(packet, 4, key, from, &beginning);
		precedent = precedent_of(ctx, &beginning, 4, change_word());
	}
	if (!precedent || !precedent->reason)
		return false;
	drop(ctx, packet, &precedent->findings, -(int)precedent->reason);
	return true;
}

static __always_inline struct precedent *open_precedent(const struct packet *packet, __u32 family,
							const struct scratch *room)
{
	struct beginning beginning = {};
	struct precedent *precedent;

	beginning_of(packet, family, (const union ct_key *)&room->key, room->from, &beginning);
	precedent = place_of(&beginning, family);
	if (precedent)
		precedent->beginning = beginning;
	return precedent;
}

/* Make a precedent of the decision in the room: denied for a reason, or (0) admitted with the entry
 * there. To be called while the frame is as it came. Global, so that the verifier looks at it once.
 */
__noinline int set_precedent(struct __sk_buff *ctx, const struct packet *packet, __u32 reason)
{
	const struct scratch *room = scratch();
	const struct ethhdr *ethernet = frame_bytes(ctx, sizeof(*ethernet));
	struct precedent *precedent;
	struct event *report;

	if (!packet || !room || !ethernet)
		return 0;
	precedent =
	    packet->family == 6 ? open_precedent(packet, 6, room) : open_precedent(packet, 4, room);
	if (!precedent)
		return 0;
	precedent->stamp = stamp_of(room->decision.word, 0);
	precedent->ifindex = ctx->ifindex;
	copy_mac(precedent->mac, ethernet->h_source);
	precedent->reason = reason;
	precedent->findings = room->decision.findings;
	report = &precedent->report;
	report->ifindex = ctx->ifindex;
	fill_packet(report, packet);
	fill_findings(report, &precedent->findings);
	report->frontend = (struct address){};
	report->frontend_port = 0;
	if (reason)
		return 0;
	precedent->made = coarse_now();
	precedent->generation = room->decision.generation;
	precedent->entry = room->entry;
	name_payer(&precedent->entry, precedent->findings.endpoint);
	return 0;
}
