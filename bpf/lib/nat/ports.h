/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Port allocation for NAT mappings: the search for a port that no other mapping, no service and no
 * socket of the node uses. */
#pragma once

#include <linux/bpf.h>
#include <linux/errno.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/lookup/encrypted.h"
#include "lib/nat/idle.h"
#include "lib/nat/mapping.h"
#include "lib/nat/time_wait.h"
#include "lib/scratch/dns.h"
#include "maps/address.h"
#include "maps/external.h"
#include "maps/nat.h"
#include "maps/service.h"

#define NAT_TRIES   32
#define NAT_SAMPLES 32 /* mappings that take_over_port() compares to find the most idle one */

enum socket_kind { SOCKET_NONE, SOCKET_BOUND, SOCKET_CONNECTED };

static __always_inline enum socket_kind seek_socket(struct __sk_buff *ctx,
						    const struct nat_key *reply)
{
	struct bpf_sock_tuple tuple = {};
	__u32 bytes = sizeof(tuple.ipv6);
	struct bpf_sock *socket = NULL;
	__u32 state, peer;

	if (!reply)
		return SOCKET_NONE;
	if (is_ipv4(&reply->remote)) {
		bytes = sizeof(tuple.ipv4);
		tuple.ipv4.saddr = ipv4_of(&reply->remote);
		tuple.ipv4.daddr = ipv4_of(&reply->local);
		tuple.ipv4.sport = reply->remote_port;
		tuple.ipv4.dport = reply->local_port;
	} else {
		for (int i = 0; i < 4; i++) {
			tuple.ipv6.saddr[i] = word_of(&reply->remote, i);
			tuple.ipv6.daddr[i] = word_of(&reply->local, i);
		}
		tuple.ipv6.sport = reply->remote_port;
		tuple.ipv6.dport = reply->local_port;
	}
	if (reply->protocol == IPPROTO_TCP)
		socket = bpf_skc_lookup_tcp(ctx, &tuple, bytes, BPF_F_CURRENT_NETNS, 0);
	if (socket) {
		state = socket->state;
		bpf_sk_release(socket);
		return state == BPF_TCP_LISTEN ? SOCKET_BOUND : SOCKET_CONNECTED;
	}
	if (reply->protocol == IPPROTO_UDP)
		socket = bpf_sk_lookup_udp(ctx, &tuple, bytes, BPF_F_CURRENT_NETNS, 0);
	if (!socket)
		return SOCKET_NONE;
	peer = socket->dst_port;
	bpf_sk_release(socket);
	return peer ? SOCKET_CONNECTED : SOCKET_BOUND;
}

/* Return the kind of the node's socket that would receive a packet with this reply key. */
__noinline enum socket_kind socket_of(struct __sk_buff *ctx, const struct nat_key *reply)
{
	struct dns_context *shared = has_host_firewall ? dns_context(DNS_FOR_PACKETS) : NULL;
	enum socket_kind kind;

	if (shared)
		shared->seeks_socket = true;
	kind = seek_socket(ctx, reply);
	if (shared)
		shared->seeks_socket = false;
	return kind;
}

static __always_inline bool has_socket(struct __sk_buff *ctx, const struct nat_key *reply)
{
	return socket_of(ctx, reply) != SOCKET_NONE;
}

/* Return true if a mapping, a relayed NodePort flow or a frontend uses the port of a reply key. */
__noinline bool is_port_taken(const struct nat_key *reply)
{
	struct frontend_key frontend;
	struct nat_key key;

	if (!reply)
		return true;
	key = *reply;
	if (bpf_map_lookup_elem(&cilia_nat, &key))
		return true;
	key.is_reply = 0;
	frontend = (struct frontend_key){key.local, key.local_port, key.protocol, true};
	if (bpf_map_lookup_elem(&cilia_external_keys, &key) ||
	    bpf_map_lookup_elem(&cilia_frontends, &frontend))
		return true;
	frontend.address = (struct address){};
	if (is_ipv4(&key.local))
		map_ipv4(&frontend.address, 0);
	return bpf_map_lookup_elem(&cilia_frontends, &frontend);
}

/* Return true if the port of a reply key is free towards its remote end. If a pod and a NodePort
 * flow take the same port on two CPUs at the same time, the replies go to the pod. */
static __always_inline bool is_port_free(struct __sk_buff *ctx, const struct nat_key *reply)
{
	return reply->local_port != bpf_htons(tunnel_port) &&
	       !is_wireguard_port(reply->local_port) && !is_exempt_port(reply->local_port) &&
	       !is_port_taken(reply) && !has_socket(ctx, reply);
}

/* Return the port that a TCP connection should get, as an offset into a range of `ports` ports.
 *
 * A server in TIME_WAIT accepts a SYN for the same tuple only if its timestamp or sequence number
 * has advanced, and a client ensures that only for each of its own ports. A random NAT port would
 * often cost a retransmission, so each client port has its own NAT port. The factor is prime, so no
 * two of `ports` consecutive client ports get the same one. It also scatters them, because a long
 * run of used ports would defeat the linear search. */
static __always_inline __u32 preferred_offset(const struct nat_key *key, __be16 client_port,
					      __u32 ports)
{
	__u32 addresses = word_of(&key->local, 3) * 0x85ebca6b + word_of(&key->remote, 3);

	return (bpf_ntohs(client_port) * 0x9e3779b1ULL + addresses) % ports;
}

static __always_inline __be16 port_at(const struct nat_request *request, __u32 number)
{
	return bpf_htons(request->first_port + (request->start + number) % request->ports);
}

/* Store the reply entry of a request under `port`, if the port is free. A socket that binds the
 * port meanwhile is found by the next check of the mapping. */
__noinline bool take_port(struct __sk_buff *ctx, struct nat_request *request, __u32 port)
{
	struct port_clock *last;
	int error;

	if (!request)
		return false;
	request->reply.local_port = port;
	last = port_clock_of(request);
	if (!fits_clock(request, last) || !is_port_free(ctx, &request->reply))
		return false;
	error = store_nat(&request->reply, &request->entry, BPF_NOEXIST);
	request->is_full = error == -E2BIG;
	if (last && !error)
		*last = (struct port_clock){request->server, request->clock};
	return !error;
}

/* Record `port` as the one to take over, if its mapping has been expired for longer than the best
 * so far. Mappings of the requesting pod go before those of other pods. */
__noinline int score_port(struct nat_request *request, __u32 port)
{
	const struct nat_entry *entry;
	__s32 score;

	if (!request)
		return 0;
	request->reply.local_port = port;
	if (!fits_clock(request, port_clock_of(request)))
		return 0;
	score = expired_ticks(&request->reply);
	/* While other ports may be free, a closed connection gets time for its last segments. */
	if (score < (request->clock_rule == CLOCK_ANY ? 0 : (__s32)(ticks_per_second / 2)))
		return 0;
	entry = lookup_nat(&request->reply);
	if (entry && entry->endpoint == request->entry.endpoint)
		score |= 1 << 30;
	if (score > request->best_score) {
		request->best_score = score;
		request->best_port = port;
	}
	return 0;
}

/* Take the port of an expired mapping to the same remote end. The sample is spread evenly, so it
 * covers a small port range completely. If two CPUs take over one port at the same time, the
 * replies go to the later mapping, and the other connection has to retry. */
static __always_inline bool take_over_port(struct __sk_buff *ctx, struct nat_request *request)
{
	request->best_score = -1;
	for (int i = 0; i < NAT_SAMPLES; i++)
		score_port(request, port_at(request, i * (request->ports / NAT_SAMPLES ?: 1)));
	if (request->best_score < 0)
		return false;
	request->reply.local_port = request->best_port;
	remove_mapping(&request->reply);
	return take_port(ctx, request, request->best_port);
}

/* Take the preferred port of a request, one of NAT_TRIES others, or that of an expired mapping. */
__noinline bool take_any_port(struct __sk_buff *ctx, struct nat_request *request, __u32 clock_rule)
{
	const struct nat_key *key;
	__u32 preferred;

	if (!request)
		return false;
	key = &request->forward;
	preferred = request->first_port + preferred_offset(key, key->local_port, request->ports);
	request->clock_rule = clock_rule;
	/* UDP ports stay random, which protects DNS clients against forged replies. */
	if (key->protocol == IPPROTO_TCP && take_port(ctx, request, bpf_htons(preferred)))
		return true;
	for (int i = 0; i < NAT_TRIES && !request->is_full; i++)
		if (take_port(ctx, request, port_at(request, i)))
			return true;
	return !request->is_full && take_over_port(ctx, request);
}

/* Find a port and store the reply entry of a request under it; returns 0 or a verdict. */
static __always_inline int search_port(struct __sk_buff *ctx, struct nat_request *request)
{
	request->is_full = false;
	if ((request->clock && (take_any_port(ctx, request, CLOCK_SAME) ||
				take_any_port(ctx, request, CLOCK_EARLIER))) ||
	    take_any_port(ctx, request, CLOCK_ANY))
		return 0;
	return request->is_full ? -DROP_NAT_NO_ROOM : -DROP_NAT_NO_PORT;
}
