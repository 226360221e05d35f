/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Strict encryption at the uplinks.
 *
 * The programs do not encrypt. They send all traffic for remote pods into the VXLAN tunnel, and a
 * routing rule leads the tunnel through WireGuard. The checks here drop whatever would cross an
 * uplink in clear text anyway, for example because other software deleted that rule. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/emit/encap.h"
#include "lib/lookup/encrypted.h"
#include "lib/lookup/locate.h"
#include "lib/lookup/route.h"
#include "lib/nat/masquerade.h"
#include "lib/nodeport/frame.h"
#include "lib/parse/fragment.h"
#include "lib/parse/l4.h"
#include "lib/parse/tunnel.h"
#include "lib/pipeline/nat.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/pod_to_node.h"
#include "maps/device.h"
#include "maps/encrypted.h"

/* Return true if the current uplink is one of Cilia's WireGuard devices. They are uplinks only with
 * node-to-node encryption. */
__noinline bool is_wireguard_device(struct __sk_buff *ctx)
{
	const struct device *device = has_l3_devices ? lookup_device(ctx->ifindex) : NULL;

	return device && device->is_l3 == L3_WIREGUARD;
}

/* Return true if packets on the current uplink can be read on the network. */
static __always_inline bool is_exposed(struct __sk_buff *ctx)
{
	return ctx->ifindex != LOOPBACK_IFINDEX && !is_wireguard_device(ctx);
}

/* Return true if a packet at an uplink belongs to a tunnel, and needs no stage. `link_bytes` is
 * that of is_tunnel_packet(). */
static __always_inline bool is_left_to_tunnel(struct __sk_buff *ctx, __u32 link_bytes,
					      bool is_leaving)
{
	if (wireguard_port && is_wireguard_packet(ctx, link_bytes, is_leaving))
		return true;
	return is_tunnel_packet(ctx, link_bytes) && !(is_strict && is_exposed(ctx));
}

/* Return true if node-to-node encryption covers a packet's protocol and ports. This must agree with
 * the routing rules of services/agent/features/encryption/routing.py. */
static __always_inline bool is_covered_between_nodes(const struct packet *packet)
{
	__be16 source = packet->source_port, destination = packet->destination_port;

	if (packet->protocol == IPPROTO_TCP)
		return !is_exempt_port(source) && !is_exempt_port(destination);
	if (packet->protocol == IPPROTO_UDP)
		return !is_wireguard_port(destination);
	return packet->protocol == IPPROTO_SCTP || is_icmp(packet);
}

/* Return true if a packet that arrived at an uplink should have been encrypted. A later fragment
 * between nodes passes, because it is useless without the first. Routers send ICMP errors in
 * clear. */
__noinline bool arrived_in_clear(struct __sk_buff *ctx, const struct pipeline *state)
{
	const struct packet *packet;
	struct ipcache_info sender;
	__u32 kind;

	if (!state || !state->packet.family || !is_exposed(ctx))
		return false;
	packet = &state->packet;
	kind = encrypted_kind_of(&packet->source);
	if (kind == ENCRYPTED_PODS ||
	    (is_to_tunnel(packet) && is_own_address(&packet->destination)))
		return true;
	if (is_node_address(&packet->destination))
		return kind == ENCRYPTED_NODE && !state->parse_verdict && !packet->is_error &&
		       is_covered_between_nodes(packet);
	if (encrypted_kind_of(&packet->destination) != ENCRYPTED_PODS)
		return false;
	lookup_tunnel_node(&packet->source, &sender);
	return is_remote_node(sender.identity);
}

/* Return true if a packet is an ICMP error about a VXLAN packet, for example because a firewall
 * rejected it or one of its fragments was lost. The error quotes the decrypted payload. */
static __always_inline bool quotes_tunnel(const struct packet *packet)
{
	return packet->is_error && packet->protocol == IPPROTO_UDP &&
	       packet->source_port == bpf_htons(tunnel_port);
}

/* Return true if a packet that is about to leave through an uplink should have been encrypted. */
__noinline bool leaves_in_clear(struct __sk_buff *ctx, const struct pipeline *state)
{
	const struct packet *packet;
	__u32 kind;

	if (!state || !state->packet.family || !is_exposed(ctx))
		return false;
	packet = &state->packet;
	kind = encrypted_kind_of(&packet->destination);
	if (kind == ENCRYPTED_PODS ||
	    ((is_to_tunnel(packet) || quotes_tunnel(packet)) && is_own_address(&packet->source)))
		return true;
	return kind == ENCRYPTED_NODE && (!state->parse_verdict || packet->fragment) &&
	       is_covered_between_nodes(packet) &&
	       (is_node_address(&packet->source) || is_local(&packet->source));
}

/* Return true if a local pod's packet without a NAT mapping leaves with the pod's address. Native
 * routing masquerades packets to nodes only under encryption, so an older connection has none. */
static __always_inline bool keeps_pod_address(const struct pipeline *state)
{
	const struct packet *packet = &state->packet;

	if (!masquerades || is_non_masquerade(packet) ||
	    (is_native && state->info.endpoint[0] && accepts_pod_addresses(&packet->destination)))
		return true;
	return !state->parse_verdict &&
	       (is_reply(packet) ||
		(is_native && packet->protocol == IPPROTO_TCP && !is_syn(packet)));
}

/* Send a pod's packet for another node through the tunnel, unless it will be masqueraded. That node
 * would drop a pod's address in clear text. */
__noinline enum stage stage_pod_to_node(struct __sk_buff *ctx, struct pipeline *state)
{
	const struct packet *packet;
	struct ipcache_info known;
	__be32 node;

	if (!state)
		return STAGE_DONE;
	packet = &state->packet;
	if (state->has_mapping || !packet->family || !describe_local_source(packet, &state->info))
		return STAGE_MASQUERADE;
	node = lookup_tunnel_node(&packet->destination, &known);
	if (!node || !is_remote_node(known.identity) || !keeps_pod_address(state))
		return STAGE_MASQUERADE;
	if (has_lb_option(ctx, packet))
		return conclude(ctx, state, -DROP_ENCAP_PROHIBITED);
	if (!state->parse_verdict)
		track_fragment(ctx, packet);
	return conclude(ctx, state, send_by_tunnel(ctx, state->info.identity[0], node));
}
