/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Answers a client's SYN as its server would (docs/internals/proxy.md).
 *
 * The SYN waits in a map while a probe goes to the server. The probe is a SYN like those of Envoy,
 * and carries no byte that the client chose. The server's reply is turned into the client's SYN,
 * which the kernel then accepts or refuses. Without a reply, the client gets none either. */
#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/envoy/segment.h"
#include "maps/http_proxy.h"

/* A server that has accepted a probe gets no other for this many of its round trips. */
#define TRUSTED_ROUND_TRIPS 100
#define MAX_TRUSTED_NS      10000000000ULL

/* Listener ID -> 1 if it enforces ingress rules, else 0.
 *
 * Writer: cilia-proxy. Lifetime: that of the program. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 8192);
	__type(key, __u32);
	__type(value, __u32);
} directions SEC(".maps");

struct probe {
	struct segment syn; /* the client's */
	__be32 sequence;
	__u32 is_ingress;
	__u64 sent_ns;
};

/* The probes without a reply, by their own tuples.
 *
 * Writer: this program. Lifetime: that of the program. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 8192);
	__type(key, struct handshake_key);
	__type(value, struct probe);
} probes SEC(".maps");

/* A tuple whose client port is 0 -> the time until which it needs no probe. Only for egress rules,
 * because a probe of a local pod is cheap, and shows nowhere.
 *
 * Writer: this program. Lifetime: that of the program. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 4096);
	__type(key, struct handshake_key);
	__type(value, __u64);
} accepting SEC(".maps");

/* Working memory that would not fit on the stack. */
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct probe);
} scratch SEC(".maps");

static __always_inline struct probe *scratch_probe(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&scratch, &zero);
}

__u32 probes_sent;

/* Return an odd port. Each direction has its own, because an egress probe can be the SYN for which
 * an ingress probe is sent. */
static __always_inline __be16 next_probe_port(bool is_ingress)
{
	__u32 number = __sync_fetch_and_add(&probes_sent, 1) % (PROXY_PROBE_PORTS / 4);

	return bpf_htons(PROXY_PROBE_FIRST_PORT + 4 * number + 2 * is_ingress);
}

static __always_inline struct handshake_key without_client_port(const struct segment *syn)
{
	return (struct handshake_key){syn->source, syn->destination, 0, syn->tcp.destination_port};
}

static __always_inline bool has_accepted_lately(const struct segment *syn)
{
	struct handshake_key key = without_client_port(syn);
	const __u64 *until_ns = bpf_map_lookup_elem(&accepting, &key);

	return until_ns && bpf_ktime_get_ns() < *until_ns;
}

static __always_inline void mark_accepted(const struct probe *probe)
{
	__u64 now_ns = bpf_ktime_get_ns(), ns = (now_ns - probe->sent_ns) * TRUSTED_ROUND_TRIPS;
	struct handshake_key key = without_client_port(&probe->syn);

	ns = now_ns + (ns < MAX_TRUSTED_NS ? ns : MAX_TRUSTED_NS);
	bpf_map_update_elem(&accepting, &key, &ns, BPF_ANY);
}

/* Rewrite a frame that had the header `arrived` into one of Envoy; returns false on failure. */
static __always_inline bool write_to_server(struct __sk_buff *ctx, const struct ethhdr *arrived,
					    struct segment *segment, bool is_ingress)
{
	__u8 macs[2 * ETH_ALEN];

	__builtin_memcpy(macs, arrived->h_source, ETH_ALEN);
	__builtin_memcpy(macs + ETH_ALEN, arrived->h_dest, ETH_ALEN);
	macs[0] = is_ingress ? PROXY_TO_POD_MAC : arrived->h_dest[0];
	return !bpf_skb_store_bytes(ctx, 0, macs, sizeof(macs), 0) && write_segment(ctx, segment);
}

/* Hold a client's SYN, and send a probe instead; returns a TC action. */
static __noinline int send_probe(struct __sk_buff *ctx, struct segment *syn)
{
	const __u32 *listener = bpf_map_lookup_elem(&cilia_handshakes, syn), *is_ingress;
	__u32 marker = PROXY_PROBE_LISTENER, number;
	struct ethhdr ethernet;
	struct probe *probe = scratch_probe();
	__be16 port;

	if (!listener || !probe || bpf_skb_load_bytes(ctx, 0, &ethernet, sizeof(ethernet)))
		return TC_ACT_OK;
	number = *listener;
	if (!bpf_map_lookup_elem(&directions, &number))
		number &= ~PROXY_RULE_AUDITED;
	is_ingress = bpf_map_lookup_elem(&directions, &number);
	if (!is_ingress || !read_options(ctx, syn))
		return TC_ACT_OK;
	probe->is_ingress = *is_ingress;
	if (probe->is_ingress ? ethernet.h_source[0] != PROXY_TO_POD_MAC : has_accepted_lately(syn))
		return TC_ACT_OK;
	probe->syn = *syn;
	probe->syn.tcp.checksum = 0;
	probe->sequence = bpf_get_prandom_u32();
	probe->sent_ns = bpf_ktime_get_ns();
	port = next_probe_port(probe->is_ingress);
	if (port == syn->tcp.source_port)
		port = next_probe_port(probe->is_ingress);
	syn->tcp = (typeof(syn->tcp)){
	    .source_port = port,
	    .destination_port = probe->syn.tcp.destination_port,
	    .sequence = probe->sequence,
	    .length = 6 << 4,
	    .flags = SYN,
	    .window = 0xffff,
	    .options = {2, 4, 1220 >> 8, 1220 & 0xff}, /* firewalls drop a SYN without an MSS */
	};
	if (bpf_map_update_elem(&probes, syn, probe, BPF_ANY) ||
	    (probe->is_ingress && bpf_map_update_elem(&cilia_handshakes, syn, &marker, BPF_ANY)))
		return TC_ACT_OK;
	return write_to_server(ctx, &ethernet, syn, probe->is_ingress)
		   ? bpf_redirect(ctx->ifindex, 0)
		   : TC_ACT_SHOT;
}

/* Handle a reply with the TCP `flags`, if `sent` has the tuple and the sequence number of a probe.
 * Returns a TC action.
 *
 * A plain ACK comes from an older connection with that tuple, so the server probably listens. */
static __noinline int finish_probe(struct __sk_buff *ctx, struct segment *sent, __u8 flags)
{
	const struct probe *found = bpf_map_lookup_elem(&probes, sent);
	struct ethhdr ethernet;
	const __u32 *listener;
	struct probe *probe = scratch_probe();

	if (!found || !probe || bpf_skb_load_bytes(ctx, 0, &ethernet, sizeof(ethernet)))
		return TC_ACT_OK;
	*probe = *found;
	if ((flags & (SYN | RST) && sent->tcp.sequence != probe->sequence) ||
	    bpf_map_delete_elem(&probes, sent))
		return TC_ACT_OK;
	if (probe->is_ingress)
		bpf_map_delete_elem(&cilia_handshakes, sent);
	if (flags & RST) /* without a listener, the kernel refuses the SYN */
		bpf_map_delete_elem(&cilia_handshakes, &probe->syn);
	if (flags & SYN) {
		if (!probe->is_ingress)
			mark_accepted(probe);
		sent->tcp = (typeof(sent->tcp)){
		    .source_port = sent->tcp.source_port,
		    .destination_port = sent->tcp.destination_port,
		    .sequence = bpf_htonl(bpf_ntohl(probe->sequence) + 1),
		    .length = 5 << 4,
		    .flags = RST,
		};
		if (write_to_server(ctx, &ethernet, sent, probe->is_ingress))
			bpf_clone_redirect(ctx, ctx->ifindex, 0);
		bpf_skb_store_bytes(ctx, 0, &ethernet, sizeof(ethernet), 0);
	}
	listener = bpf_map_lookup_elem(&cilia_handshakes, &probe->syn);
	if (!(flags & RST) && (!listener || *listener == PROXY_PROBE_LISTENER))
		return TC_ACT_SHOT; /* the entry was evicted, and the client's next SYN restores it
				     */
	return write_segment(ctx, &probe->syn) ? TC_ACT_OK : TC_ACT_SHOT;
}

/* Turn a server's segment into the SYN that it acknowledges. */
static __always_inline void reverse(struct segment *segment)
{
	struct address server = segment->source;
	__be16 port = segment->tcp.source_port;

	segment->source = segment->destination;
	segment->destination = server;
	segment->tcp.source_port = segment->tcp.destination_port;
	segment->tcp.destination_port = port;
	segment->tcp.sequence = bpf_htonl(bpf_ntohl(segment->tcp.acknowledged) - 1);
}

/* If the packet is a "destination unreachable" about TCP, read what it quotes and return true. */
static __always_inline bool read_unreachable(struct __sk_buff *ctx, struct segment *quoted)
{
	__u32 icmp = ETH_HLEN + ip_bytes(ctx), header = icmp + 8;
	__u8 type;

	return !bpf_skb_load_bytes(ctx, icmp, &type, 1) && type == (is_ipv6(ctx) ? 1 : 3) &&
	       read_addresses(ctx, header, quoted) == IPPROTO_TCP &&
	       !bpf_skb_load_bytes(ctx, header + ip_bytes(ctx), &quoted->tcp, 8);
}
