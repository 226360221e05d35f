/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The TCP timestamp clock that each NAT port last carried to a server.
 *
 * A server in TIME_WAIT rejects a SYN for the same tuple whose timestamp is older than the last one
 * (RFC 6191). Each client has a random clock, so this happens every second time that a port passes
 * to another client. The port search therefore prefers ports on which the clock does not go back.
 *
 * The records are hints. A lost, torn or forged one costs at most a retransmitted SYN. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/packet.h"
#include "lib/nat/mapping.h"
#include "lib/parse/l4.h"
#include "maps/nat.h"

#define PORT_CLOCKS      (1 << 17)
#define CLOCK_SLACK_MS   1000   /* a SYN may have waited in a queue */
#define TIMESTAMP_OPTION 0x080a /* kind and length */

/* The ports that a search accepts, besides unused ones. CLOCK_SAME is tried first, or else the pod
 * with the latest clock would in time take all ports from the others. */
enum clock_rule { CLOCK_SAME, CLOCK_EARLIER, CLOCK_ANY };

struct port_clock {
	__u32 server; /* nat_tag() of the reply key without its port; 0: unused */
	__u32 clock;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, PORT_CLOCKS);
	__type(key, __u32);
	__type(value, struct port_clock);
} cilia_port_clocks SEC(".maps");

/* Return the timestamp of a SYN relative to the node's time, or 0 if it has none where Linux puts
 * it: after the MSS and SACK options (tcp_options_write()). */
__noinline __u32 read_tcp_clock(struct __sk_buff *ctx, const struct packet *packet)
{
	__be32 option[2];

	if (!packet || !is_syn(packet) ||
	    bpf_skb_load_bytes(ctx, packet->offset + TCP_HEADER_BYTES + 4, option,
			       sizeof(option)) ||
	    (__u16)bpf_ntohl(option[0]) != TIMESTAMP_OPTION)
		return 0;
	return (bpf_ntohl(option[1]) - bpf_ktime_get_coarse_ns() / 1000000) | 1;
}

/* Return the record of the port that a request is trying, or NULL if the request has no clock. */
static __always_inline struct port_clock *port_clock_of(const struct nat_request *request)
{
	__u32 index = ((request->server >> 8) + bpf_ntohs(request->reply.local_port)) % PORT_CLOCKS;

	return request->clock ? bpf_map_lookup_elem(&cilia_port_clocks, &index) : NULL;
}

/* Return true if a port's record meets the rule of the current search. */
static __always_inline bool fits_clock(const struct nat_request *request,
				       const struct port_clock *last)
{
	__u32 ahead;

	if (request->clock_rule == CLOCK_ANY || !last || last->server != request->server)
		return true;
	ahead = request->clock - last->clock + CLOCK_SLACK_MS;
	return ahead <= (request->clock_rule == CLOCK_SAME ? 2 * CLOCK_SLACK_MS : 1U << 31);
}
