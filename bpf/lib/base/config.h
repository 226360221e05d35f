/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Configuration. The agent sets these values between opening and loading the object, so the
 * verifier removes the code that they disable. */
#pragma once

#include <linux/types.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

#define LOOPBACK_IFINDEX 1 /* in every network namespace */

/* Addresses of this node on the underlay; 0: none. */
const volatile __be32 node_ipv4 = 0;
const volatile struct address node_ipv6 = {};

/* Cookie of the host's network namespace, for sockets.c. */
const volatile __u64 node_netns = 0;

/* MAC address of the pods' gateway: 02, then "cilia" in ASCII. The loader must not change it. */
const __u8 gateway_mac[6] __attribute__((aligned(4))) = {0x02, 'c', 'i', 'l', 'i', 'a'};

/* `overlay_ifindex` is the VXLAN device, in collect-metadata mode; 0: none. `tunnel_port` is its
 * UDP port. Pods must not send to that port, because nodes trust packets on it. `overlay_mtu` is
 * the longest packet that fits into the tunnel, in bytes; 0: not checked. */
const volatile __u32 overlay_ifindex = 0;
const volatile __u16 tunnel_port = 8472;
const volatile __u32 overlay_mtu = 0;

/* Encryption (lib/pipeline/encryption.h). `wireguard_port` and the next port belong to WireGuard;
 * 0: encryption is off. `encrypts`: all packets for remote pods use the tunnel, which is routed
 * through WireGuard. `is_strict`: clear text is dropped. `exempt_ports` are the TCP ports that stay
 * in clear text between nodes, in network byte order; unused elements are 0. */
#define EXEMPT_PORTS 16
const volatile __u16 wireguard_port = 0;
const volatile bool encrypts = false;
const volatile bool is_strict = false;
const volatile __be16 exempt_ports[EXEMPT_PORTS] = {};

/* Native routing: the underlay routes packets between pods of different nodes, without a tunnel. */
const volatile bool is_native = false;

/* These apply to native routing. `crosses_routers`: other nodes may be behind routers.
 * `link_mask`: the pods of nodes outside this subnet of `node_ipv4` are behind the tunnel; 0: none
 * are. `relays_by_tunnel`: NodePorts relay through the tunnel to the pods of every node. */
const volatile bool crosses_routers = false;
const volatile __be32 link_mask = 0;
const volatile bool relays_by_tunnel = false;

/* Copies of ICMP errors per second (lib/pipeline/error_copy.h); 0: none are sent. */
const volatile __u32 error_copy_rate = 0;

/* BPF host routing (lib/pipeline/route.h). `routes_in_bpf`: flows between pods and uplinks bypass
 * the host's stack. `routes_world_in_bpf`: that includes flows that pods open to the world.
 * `yields_to_host`: it excludes all flows while the host has IPsec policies, and flows from outside
 * to pod addresses that the overlay hides. */
const volatile bool routes_in_bpf = true;
const volatile bool routes_world_in_bpf = true;
const volatile bool yields_to_host = false;

/* The programs can read the kernel's counters of IPsec policies (lib/lookup/ipsec.h). */
const volatile bool reads_ipsec = false;

/* The kernel returns the source address of a route (Linux 6.7). */
const volatile bool finds_route_source = false;

/* Some uplinks have no Ethernet header (lib/emit/l3_device.h). */
const volatile bool has_l3_devices = false;

/* `masquerades`: packets from pods to the world leave with an address of the node. `nat_quota` is
 * the maximum number of NAT mappings per pod; 0: no limit. */
const volatile bool masquerades = false;
const volatile __u32 nat_quota = 8192;

/* The host firewall is on (host.c). */
const volatile bool has_host_firewall = false;

/* The host's policy also applies to frontends (lib/pipeline/host_firewall.h). */
const volatile bool filters_frontends = false;

/* Pods may reach the world through egress gateways (lib/pipeline/egress.h). */
const volatile bool has_egress_gateway = false;

/* Some nodes of the cluster may run Cilium (lib/lookup/cilium.h). */
const volatile bool has_cilium_nodes = false;

/* Responses to egress denials, per second and sender (lib/emit/deny.h); 0: none are sent. */
const volatile __u32 deny_response_rate = 0;

/* Maximum number of entries in cilia_external. */
const volatile __u32 external_flows = 65536;

const volatile bool tracks_fragments = true;

/* Check the offload requests of a pod's packets against their headers. This needs Linux 6.2. */
const volatile bool reads_offload = false;

/* Event rate limits (lib/trace/budget.h): events per second and burst size, for each device at each
 * hook, and for the node. A rate of 0 means no limit. The node's limit applies only if `event_rate`
 * is set too. */
const volatile __u32 event_rate = 0;
const volatile __u32 event_burst = 0;
const volatile __u32 node_event_rate = 0;
const volatile __u32 node_event_burst = 0;

/* Rate of the coarse clock (lib/base/clock.h): the kernel's CONFIG_HZ. */
const volatile __u32 ticks_per_second = 250;

/* Interval between the trace events of an established flow, in ticks of the coarse clock. TCP flows
 * are also traced when they open or close. 0: no trace events. */
const volatile __u32 trace_ticks = 0;

/* DNS (lib/pipeline/dns.h). `observes_dns`: UDP port 53 is inspected even without a DNS rule.
 * `dns_name_sets` and `dns_address_sets` are the size of each newly created cache
 * (maps/dns_cache.h). */
const volatile bool observes_dns = false;
const volatile __u8 dns_denial_rcode = 3;
const volatile __u16 dns_name_sets = 64;
const volatile __u16 dns_address_sets = 128;
const volatile __u32 dns_grace_seconds = 60;

/* Mark direct flows in the tunnel (lib/trace/direct.h). It is off if the pods' sockets are
 * load-balanced, because all their flows then look direct. */
const volatile bool marks_direct_flows = false;

/* Use the fast path (lib/fast/path.h) for eligible packets. Only tests turn it off. */
const volatile bool has_fast_path = true;

/* Return true if the pods of a node are reached through the tunnel. `node` is the tunnel endpoint
 * of an ipcache entry, and may be 0. */
static __always_inline bool is_behind_tunnel(__be32 node)
{
	return !is_native || (encrypts && node) ||
	       (link_mask && node && (node ^ node_ipv4) & link_mask);
}

/* Return true while encryption is being switched on or off with native routing. Some nodes then use
 * the tunnel and others do not, so a packet may arrive either way. */
static __always_inline bool is_switching_path(void)
{
	return is_native && wireguard_port && !is_strict;
}

static __always_inline void write_gateway_mac(__u8 *mac)
{
	*(__u32 *)mac = *(const __u32 *)gateway_mac;
	*(__u16 *)(mac + 4) = *(const __u16 *)(gateway_mac + 4);
}
