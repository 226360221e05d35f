/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* A bcc probe on the tracepoint kfree_skb that reports the dropped packets of one pod.
 *
 * It needs no kernel headers: cilia/cli/commands/trace passes the struct offsets and the pod's
 * details as macros. If the queue is full, drops are counted by their location, so the totals
 * stay correct.
 */
#define ETH_P_IP        0x0800
#define ETH_P_IPV6      0x86dd
#define FRAGMENT_OFFSET 0x1fff
#define IPV6_BYTES      40

enum { TCP = 6, UDP = 17, SCTP = 132 };

struct site {
	u64 location; /* address of the code that freed the packet */
	u32 reason;
	u32 is_in_pod;
};

struct drop {
	struct site site;
	u32 source[4]; /* IPv4-mapped for IPv4; zero if the packet is not IP */
	u32 destination[4];
	u32 ports;
	u32 protocol;
};

BPF_QUEUE(drops, struct drop, 64);
BPF_HASH(overflow, struct site, u64, 4096);

/* Read a little-endian integer of `bytes` bytes from kernel memory. Returns 0 on a fault. */
static inline u64 peek(u64 base, u32 offset, u32 bytes)
{
	u64 value = 0;

	bpf_probe_read_kernel(&value, bytes, (void *)(base + offset));
	return value;
}

/* Return the network namespace cookie of a device or a socket, or 0 if there is none. */
static inline u64 netns_of(u64 holder, u32 offset)
{
	return holder ? peek(peek(holder, offset, 8), NET_NET_COOKIE, 8) : 0;
}

static inline u32 ports_at(u64 header, u32 protocol)
{
	return protocol == TCP || protocol == UDP || protocol == SCTP ? peek(header, 0, 4) : 0;
}

static inline void read_headers(struct drop *drop, u64 skb, u16 ethertype)
{
	u64 ip = peek(skb, SK_BUFF_HEAD, 8) + peek(skb, SK_BUFF_NETWORK_HEADER, 2);
	u8 first = peek(ip, 0, 1);

	if (ethertype == ETH_P_IP && first >> 4 == 4) {
		drop->protocol = peek(ip, 9, 1);
		drop->source[2] = drop->destination[2] = bpf_htonl(0xffff);
		drop->source[3] = peek(ip, 12, 4);
		drop->destination[3] = peek(ip, 16, 4);
		if (!(bpf_ntohs(peek(ip, 6, 2)) & FRAGMENT_OFFSET))
			drop->ports = ports_at(ip + (first & 0xf) * 4, drop->protocol);
	} else if (ethertype == ETH_P_IPV6 && first >> 4 == 6) {
		drop->protocol = peek(ip, 6, 1);
		bpf_probe_read_kernel(drop->source, 16, (void *)(ip + 8));
		bpf_probe_read_kernel(drop->destination, 16, (void *)(ip + 24));
		drop->ports = ports_at(ip + IPV6_BYTES, drop->protocol);
	}
}

static inline int is_address(const u32 *address, u32 a, u32 b, u32 c, u32 d)
{
	return (a | b | c | d) && address[0] == a && address[1] == b && address[2] == c &&
	       address[3] == d;
}

static inline int is_pod(const u32 *address)
{
	return is_address(address, POD_IPV4) || is_address(address, POD_IPV6);
}

RAW_TRACEPOINT_PROBE(kfree_skb)
{
	u64 skb = ctx->args[0], device = peek(skb, SK_BUFF_DEV, 8);
	u16 ethertype = bpf_ntohs(peek(skb, SK_BUFF_PROTOCOL, 2));
	struct drop drop = {};
	struct site site = {};
	int is_at_link;
	u64 netns;

	if (!ethertype) /* not a packet, but a netlink or Unix socket message */
		return 0;
	netns = netns_of(device, NET_DEVICE_ND_NET);
	is_at_link = netns == NODE_NETNS && peek(device, NET_DEVICE_IFINDEX, 4) == POD_LINK;
	if (!netns)
		netns = netns_of(peek(skb, SK_BUFF_SK, 8), SOCK_COMMON_SKC_NET);
#if TRACEPOINT_ARGUMENTS > 3 /* Linux 6.11: the socket that was to receive it */
	if (!netns)
		netns = netns_of(ctx->args[3], SOCK_COMMON_SKC_NET);
#endif
	if (!netns || (netns != POD_NETNS && netns != NODE_NETNS))
		return 0;
	read_headers(&drop, skb, ethertype);
	if (netns == NODE_NETNS && !is_at_link && !is_pod(drop.source) && !is_pod(drop.destination))
		return 0;
	site.location = ctx->args[1];
	site.reason = ctx->args[2];
	site.is_in_pod = netns == POD_NETNS;
	drop.site = site;
	if (drops.push(&drop, 0))
		overflow.atomic_increment(site);
	return 0;
}
