/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Keeps a connection open when policy selects another listener for it (maps/proxy_moves.h). */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/parse/l4.h"
#include "lib/policy/decision.h"
#include "maps/conntrack.h"
#include "maps/http_proxy.h"
#include "maps/proxy_moves.h"

/* A connection is reset if cilia-proxy has not answered for this long. */
#define MOVE_TIMEOUT_NS 10000000000ULL

static __always_inline void fill_move_key(struct move_key *key, const struct packet *packet,
					  bool is_reply, __u32 home)
{
	key->client = is_reply ? packet->destination : packet->source;
	key->server = is_reply ? packet->source : packet->destination;
	key->client_port = is_reply ? packet->destination_port : packet->source_port;
	key->server_port = is_reply ? packet->source_port : packet->destination_port;
	key->home = home & ~(PROXY_RULE_VERSION | PROXY_RULE_AUDITED);
}

static __always_inline bool is_same_listener(__u32 one, __u32 other)
{
	return !((one ^ other) & ~(PROXY_RULE_VERSION | PROXY_RULE_LISTENER));
}

/* Complete `home`, and set `known_listener` to the listener whose rules a connection has. */
__noinline int restore_move(struct proxy_decision *proxy, const struct packet *packet,
			    __u32 is_reply)
{
	const struct move *move;
	struct move_key key;

	if (!proxy || !packet)
		return 0;
	proxy->home |= PROXY_RULE_LISTENER;
	fill_move_key(&key, packet, is_reply, proxy->home);
	move = bpf_map_lookup_elem(&cilia_proxy_moves, &key);
	proxy->known_listener = move ? move->listener : proxy->home;
	return 0;
}

static __always_inline bool request_move(const struct move_key *key, __u32 listener, __u32 state)
{
	struct move move = {bpf_ktime_get_ns(), listener, state};

	if (bpf_map_update_elem(&cilia_proxy_moves, key, &move, BPF_ANY))
		return false;
	bpf_ringbuf_output(&cilia_move_events, &move.state, sizeof(move.state), 0);
	return true;
}

/* Return true if a packet of an allowed connection must wait for cilia-proxy. Otherwise the
 * connection stays with its home, or is marked as broken. */
__noinline bool awaits_move(struct decision *decision, const struct packet *packet, __u32 is_reply)
{
	struct proxy_decision *proxy;
	const struct move *move;
	struct move_key key;

	if (!decision || !packet)
		return false;
	proxy = &decision->proxy;
	fill_move_key(&key, packet, is_reply, decision->is_known ? proxy->home : proxy->listener);
	if (!key.home || decision->state & CT_DNS)
		return false;
	move = bpf_map_lookup_elem(&cilia_proxy_moves, &key);
	if (!decision
		 ->is_known) { /* it must not get the rules of its tuple's previous connection */
		if (!move)
			return false;
		request_move(&key, 0, MOVE_STATE_OBSOLETE);
		return true;
	}
	if (!move && is_same_listener(proxy->listener, proxy->home))
		return false;
	if (move && move->state == MOVE_STATE_CONFIRMED &&
	    is_same_listener(proxy->listener, move->listener)) {
		proxy->listener = proxy->home & ~PROXY_RULE_LISTENER;
		return false;
	}
	proxy->is_broken = true;
	if (packet->tcp_flags & TCP_RST || is_syn(packet) ||
	    (move && move->state >= MOVE_STATE_REFUSED))
		return false; /* a RST cannot wait, because it is not sent again */
	if (move && is_same_listener(proxy->listener, move->listener))
		return bpf_ktime_get_ns() - move->since_ns < MOVE_TIMEOUT_NS;
	return request_move(&key, proxy->listener, MOVE_STATE_PENDING);
}
