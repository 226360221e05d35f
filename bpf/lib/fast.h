/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Front path: plain packets (lib/plain.h) that pods send, here or by the tunnel.
 *
 * Such a packet fares as in pass(), but no more of it is read than that needs: if its flow is
 * established and leads to a pod, or it begins one that has a precedent. Whatever else there is to
 * decide, to follow or to report is left to pass(), with the packet untouched: RST; handshake,
 * ending and traces while they are reported; flows that are denied or reset, or weren't looked at
 * since something changed.
 */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/config.h"
#include "lib/conntrack.h"
#include "lib/count.h"
#include "lib/cursor.h"
#include "lib/encap.h"
#include "lib/ending.h"
#include "lib/follow.h"
#include "lib/forward.h"
#include "lib/likely.h"
#include "lib/plain.h"
#include "lib/rewrite_plain.h"
#include "lib/twin.h"

/* Outcome beside TC actions and NOT_PLAIN: the packet is a SYN, or a datagram of no known flow. */
#define BEGINS -2

/* Send a plain packet to a pod, here or by the tunnel; returns a TC action, or a negative number if
 * it leads elsewhere, or may be too long for the tunnel. */
static __always_inline int send_plain(struct __sk_buff *ctx, const struct ct_side *side,
				      __u32 identity)
{
	if (side->tunnel)
		return is_too_long(ctx, side) ? NOT_PLAIN
					      : send_by_tunnel(ctx, identity, side->tunnel);
	return side->ifindex ? deliver_to_pod(ctx, side) : NOT_PLAIN;
}

/* Send a plain packet the way that its side has, and account for it; returns a TC action or
 * NOT_PLAIN. The entry must have `stamp`, which is asked last: one that is another key's by now
 * shows another, before anything of it is believed. */
static __always_inline int forward_plain(struct __sk_buff *ctx, const struct plain *plain,
					 struct ct_entry *entry, struct ct_side *side, __u32 stamp,
					 __u32 now, __u32 hook)
{
	__u32 identity = side->tunnel ? identity_of(entry, plain->from) : 0;
	struct ct_side known;
	int verdict;

	known.tunnel = side->tunnel;
	known.ifindex = side->ifindex;
	known.is_queued = side->is_queued;
	copy_mac(known.mac, side->mac);
	barrier();
	if (entry->stamp != stamp)
		return NOT_PLAIN;
	verdict = send_plain(ctx, &known, identity);
	if (verdict < 0)
		return NOT_PLAIN;
	ct_add(entry, side, plain->tcp_flags, plain->acknowledged, ctx->len, now);
	count(FORWARDED, hook, ctx->len);
	return verdict;
}

/* Tell whether a plain packet comes from where its flow's do, as is_from() does. */
static __always_inline bool is_plain_from(struct __sk_buff *ctx, const struct plain *plain,
					  struct ct_entry *entry, const struct ct_side *side,
					  __u32 hook)
{
	if (side->source_ifindex != ctx->ifindex)
		return false;
	return hook == HOOK_FROM_POD ||
	       (plain->sender.node && side_of(entry, !plain->from)->tunnel == plain->sender.node &&
		identity_of(entry, plain->from) == plain->sender.identity);
}

/* Fill in what only follow_precedent() asks of a packet, which Linux 6.1 wants whole. */
static __always_inline int begins(struct plain *plain, __u32 family, __u32 hook)
{
	for (int i = key_words(family); i < key_words(6); i++)
		plain->key.word[i] = 0;
	if (hook == HOOK_FROM_POD)
		plain->sender = (struct sender){};
	plain->family = family;
	plain->hook = hook;
	plain->pad = 0;
	return BEGINS;
}

/* Follow a packet with which a connection begins or ends, or that is due to be traced (as the first
 * answer is), as pass_current() would; false if that has more to do: to report it, to believe a
 * RST, to tell a service's twin, or to forget the flow. */
static __noinline bool follow_turn(struct __sk_buff *ctx, const struct plain *plain,
				   struct ct_entry *entry, __u32 family, __u32 hook)
{
	struct ct_side *side = side_of(entry, plain->from);
	__u32 flags = plain->tcp_flags, now = coarse_now();
	bool is_due = is_trace_due(side, now);

	if (!is_due && !(flags & RARE_TCP_FLAGS) && !(entry->state & CT_CARE) && !is_closed(entry))
		return true;
	if (entry->role || entry->state & (CT_DENIED | CT_RESET) || flags & TCP_RST)
		return false;
	if (is_due || (trace_ticks && flags & ~side->tcp_flags & RARE_TCP_FLAGS)) {
		if (!is_spent(paying_link(ctx, hook, side->ifindex), hook, now))
			return false;
		count(LIMITED_EVENT, hook, sizeof(struct event));
		side->tcp_flags |= flags;
		side->traced = now;
	}
	if (flags & TCP_FIN || entry->state & CT_ENDING)
		note_ending(entry, plain->from, flags, plain_sequence(ctx, family),
			    bpf_ntohl(plain->acknowledged));
	return flags & (TCP_SYN | TCP_FIN) || !is_closed(entry) || !forgets_closed(family, entry);
}

/* Pass a plain packet of a flow, translated if that is a service's; returns a TC action,
 * NOT_PLAIN or BEGINS. */
static __always_inline int pass_plain_of(struct __sk_buff *ctx, struct plain *plain, __u32 family,
					 __u32 hook)
{
	__u32 stamp, now, role;
	struct ct_entry *entry;
	struct ct_side *side;
	struct ct_twin twin;
	int verdict;

	if (unlikely(opens(plain->tcp_flags)))
		return begins(plain, family, hook);
	stamp = change_word() ^ tag_of(family, &plain->key);
	barrier_var(stamp); /* else it is put off, and its parts wait on the stack */
	entry = lookup_in(family, &plain->key);
	if (unlikely(!entry))
		return protocol_of(family, &plain->key) == IPPROTO_UDP ? begins(plain, family, hook)
								       : NOT_PLAIN;
	now = coarse_now();
	side = side_of(entry, plain->from);
	barrier_var(side);
	if (!is_plain_from(ctx, plain, entry, side, hook))
		return NOT_PLAIN;
	if (unlikely(entry->state | (plain->tcp_flags & RARE_TCP_FLAGS) ||
		     is_trace_due(side, now)) &&
	    (entry->stamp != stamp || !follow_turn(ctx, plain, entry, family, hook)))
		return NOT_PLAIN;
	role = entry->role;
	if (likely(!role))
		return forward_plain(ctx, plain, entry, side, stamp, now, hook);
	if (role & CT_MOVED ||
	    (role & CT_FRONT ? !stands_in(entry, now) : entry->initiator == plain->from))
		return NOT_PLAIN;
	twin = entry->twin;
	verdict = forward_plain(ctx, plain, entry, side, stamp, now, hook);
	if (verdict == NOT_PLAIN ||
	    !rewrite_plain(ctx, family, role & CT_BACK, &twin.address, twin.port))
		return verdict;
	count(DROP_INVALID_PACKET, hook, ctx->len);
	return TC_ACT_SHOT;
}

/* Pass a packet if it is plain; returns as above. `hook` is a constant. */
static __always_inline int pass_plain(struct __sk_buff *ctx, struct plain *plain, __u32 hook)
{
	const void *ip = (void *)(long)ctx->data + ETH_HLEN;
	const __be16 *protocol = ip - sizeof(*protocol);

	if (!is_in_frame(ctx, ip))
		return NOT_PLAIN;
	if (likely(*protocol == bpf_htons(ETH_P_IP)))
		return likely(read_plain_ipv4(ctx, ip, plain)) ? pass_plain_of(ctx, plain, 4, hook)
							       : NOT_PLAIN;
	if (*protocol == bpf_htons(ETH_P_IPV6) && read_plain_ipv6(ctx, ip, plain))
		return pass_plain_of(ctx, plain, 6, hook);
	return NOT_PLAIN;
}

/* Functions of their own, so that the long way has their stack. */
static __noinline int pass_plain_from_pod(struct __sk_buff *ctx, struct plain *plain)
{
	return pass_plain(ctx, plain, HOOK_FROM_POD);
}

static __noinline int pass_plain_from_overlay(struct __sk_buff *ctx, struct plain *plain)
{
	return pass_plain(ctx, plain, HOOK_FROM_OVERLAY);
}

/* Take a packet that a pod here sent by the front path; returns a TC action or NOT_PLAIN. */
static __always_inline int front_from_pod(struct __sk_buff *ctx)
{
	struct plain plain;
	int verdict = has_front_path ? pass_plain_from_pod(ctx, &plain) : NOT_PLAIN;

	return verdict == BEGINS ? follow_precedent(ctx, &plain) : verdict;
}

/* Likewise one that came by the tunnel, if a pod sent it. */
static __always_inline int front_from_overlay(struct __sk_buff *ctx, struct sender sender)
{
	struct plain plain;
	int verdict;

	if (!has_front_path || !is_allocated(sender.identity))
		return NOT_PLAIN;
	plain.sender = sender;
	verdict = pass_plain_from_overlay(ctx, &plain);
	return verdict == BEGINS ? follow_precedent(ctx, &plain) : verdict;
}
