// SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause)
/* The TC programs. Each parses a packet and runs it through its stages (lib/pipeline/stage.h). They
 * are in one object, so they share one set of maps. */
#include <linux/bpf.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/clock.h"
#include "lib/base/config.h"
#include "lib/base/mark.h"
#include "lib/dns/adopt.h"
#include "lib/dns/proxy.h"
#include "lib/dns/review.h"
#include "lib/emit/claims.h"
#include "lib/emit/l3_device.h"
#include "lib/fast/path.h"
#include "lib/parse/offload.h"
#include "lib/parse/parse.h"
#include "lib/parse/tunnel.h"
#include "lib/pipeline/conntrack.h"
#include "lib/pipeline/deny.h"
#include "lib/pipeline/dns.h"
#include "lib/pipeline/egress.h"
#include "lib/pipeline/encryption.h"
#include "lib/pipeline/envoy.h"
#include "lib/pipeline/error_copy.h"
#include "lib/pipeline/forward.h"
#include "lib/pipeline/fragments.h"
#include "lib/pipeline/host.h"
#include "lib/pipeline/host_firewall.h"
#include "lib/pipeline/host_nat.h"
#include "lib/pipeline/host_port.h"
#include "lib/pipeline/nat.h"
#include "lib/pipeline/neighbour.h"
#include "lib/pipeline/nodeport.h"
#include "lib/pipeline/policy.h"
#include "lib/pipeline/proxy.h"
#include "lib/pipeline/router.h"
#include "lib/pipeline/service.h"
#include "lib/pipeline/stage.h"
#include "lib/policy/forwarded.h"
#include "lib/trace/direct.h"
#include "maps/socket.h"

char _license[] SEC("license") = "Dual BSD/GPL";

/* Return the coarse clock, which the agent cannot read otherwise. This is attached nowhere. */
SEC("tc")
int read_clock(struct __sk_buff *ctx)
{
	(void)ctx;
	return coarse_now();
}

/* Check or learn a DNS message for the TCP proxy (maps/dns_proxy.h). This is attached nowhere. */
SEC("tc")
int inspect_dns(struct __sk_buff *ctx)
{
	struct dns_context *dns = dns_context(DNS_FOR_PROXY);

	return dns ? inspect_request(ctx, dns) : DNS_OUTCOME_MALFORMED;
}

/* Keep the DNS names of a flow that the agent has found (maps/dns_use.h). This is attached nowhere.
 */
SEC("tc")
int keep_dns_names(struct __sk_buff *ctx)
{
	struct dns_context *dns = dns_context(DNS_FOR_AGENT);

	return dns && begin_review(ctx, dns) ? keep_names(dns) : 0;
}

/* Return 1 if a pod's policy adopts an observed DNS name. This is attached nowhere. */
SEC("tc")
int adopts_dns_name(struct __sk_buff *ctx)
{
	struct dns_context *dns = dns_context(DNS_FOR_AGENT);

	return dns && begin_review(ctx, dns) && is_adopted(dns);
}

/* Packets that a pod sends: TC ingress of the host end of its veth pair. */
SEC("tc")
int from_pod(struct __sk_buff *ctx)
{
	int action = is_injected_for_host(ctx) ? FAST_MISS : fast_from_pod(ctx);
	struct pipeline *state;
	enum stage next;

	if (likely(action != FAST_MISS))
		return end_ingress(ctx, action);
	if (is_injected_for_host(ctx))
		return TC_ACT_UNSPEC;
	state = begin_pipeline(HOOK_FROM_POD);
	if (!state)
		return TC_ACT_SHOT;
	state->parse_verdict = parse(ctx, &state->packet) ?: check_offload(ctx, &state->packet);
	if (unlikely(ctx->mark == MARK_ENVOY)) {
		state->packet.is_from_envoy = true;
		ctx->mark = 0;
	}
	next = state->parse_verdict ? STAGE_NEIGHBOUR
	       : is_from_envoy(ctx) ? STAGE_ENVOY
	       : is_from_proxy(ctx) ? STAGE_DNS_PROXY
				    : STAGE_CONNTRACK;
	run_stage(ctx, state, &next, STAGE_NEIGHBOUR, stage_neighbour);
	run_stage(ctx, state, &next, STAGE_DNS_PROXY, stage_dns_proxy);
	run_stage(ctx, state, &next, STAGE_ENVOY, stage_envoy);
	run_stage(ctx, state, &next, STAGE_CONNTRACK, stage_conntrack);
	run_stage(ctx, state, &next, STAGE_SERVICE, stage_service);
	run_stage(ctx, state, &next, STAGE_CONNTRACK, stage_conntrack); /* the backend entry */
	run_stage(ctx, state, &next, STAGE_POLICY, stage_policy);
	if (next == STAGE_STORE && unlikely(is_behind_router(&state->decision.source)))
		next = stage_router(ctx, state);
	if (has_egress_gateway)
		run_stage(ctx, state, &next, STAGE_STORE, stage_egress);
	run_stage(ctx, state, &next, STAGE_STORE, stage_store);
	run_stage(ctx, state, &next, STAGE_DNS, stage_dns);
	if (has_egress_gateway && unlikely(state->packet.tcp_flags & TCP_RST))
		run_stage(ctx, state, &next, STAGE_FORWARD, stage_egress_reset);
	run_stage(ctx, state, &next, STAGE_FORWARD, stage_forward);
	run_stage(ctx, state, &next, STAGE_RESET, stage_reset);
	if (deny_response_rate)
		run_stage(ctx, state, &next, STAGE_DENY, stage_deny);
	run_stage(ctx, state, &next, STAGE_SERVICE_ENTRY, stage_service_entry);
	return end_ingress(ctx, end_pipeline(ctx, state, next));
}

/* Packets that the host's stack sends to a pod: TC egress of the host end of its veth pair. */
SEC("tc")
int to_pod(struct __sk_buff *ctx)
{
	struct pipeline *state;
	enum stage next;

	if (is_marked_queued(ctx))
		return TC_ACT_OK;
	state = begin_pipeline(HOOK_TO_POD);
	if (!state)
		return TC_ACT_SHOT;
	state->parse_verdict = parse(ctx, &state->packet);
	detect_forwarded(ctx, &state->packet);
	if (unlikely(is_unknown_fragment(state)))
		clear_fragment_path(&state->packet);
	next = state->parse_verdict ? STAGE_NEIGHBOUR : STAGE_CONNTRACK;
	run_stage(ctx, state, &next, STAGE_NEIGHBOUR, stage_neighbour);
	run_stage(ctx, state, &next, STAGE_CONNTRACK, stage_conntrack);
	run_stage(ctx, state, &next, STAGE_POLICY, stage_policy);
	run_stage(ctx, state, &next, STAGE_STORE, stage_store);
	run_stage(ctx, state, &next, STAGE_DNS, stage_dns);
	run_stage(ctx, state, &next, STAGE_FORWARD, stage_forward);
	run_stage(ctx, state, &next, STAGE_RESET, stage_reset);
	return end_pipeline(ctx, state, next);
}

/* Packets that WireGuard has decrypted: TC ingress of a WireGuard device that is not an uplink. */
SEC("tc")
int from_wireguard(struct __sk_buff *ctx)
{
	ctx->tc_index = DECRYPTED_INDEX;
	return TC_ACT_UNSPEC; /* TC_ACT_OK would reset tc_index */
}

/* Return the first stage of a packet from a node that runs Cilium. Cilium relays an external client
 * from an address of its node, and its pods reply to this node's relayed flows at the gateway. */
__noinline enum stage begin_from_cilium(struct packet *packet)
{
	if (!packet)
		return STAGE_DONE;
	packet->is_forwarded = packet->identity == IDENTITY_WORLD;
	if (packet->is_forwarded)
		packet->identity = IDENTITY_REMOTE_NODE;
	return is_gateway(&packet->destination) ? STAGE_NODEPORT_TUNNEL : STAGE_CONNTRACK;
}

/* Parse a packet from the tunnel, and return its first stage. */
static __always_inline enum stage begin_overlay(struct __sk_buff *ctx, struct pipeline *state,
						bool is_refused)
{
	struct packet *packet = &state->packet;
	bool has_key = parse_tunnel(ctx, packet);
	bool is_egress = has_egress_gateway && (!has_key || packet->identity == EGRESS_WIRE_VNI) &&
			 parse_egress_frame(ctx, packet);

	state->parse_verdict = has_key || is_egress ? parse(ctx, packet) : -DROP_NO_TUNNEL_KEY;
	if (is_egress)
		return STAGE_EGRESS_REPLY;
	if (is_refused)
		state->parse_verdict = -DROP_UNENCRYPTED;
	else if (has_key && is_egress_reply(packet))
		state->parse_verdict = -DROP_UNKNOWN_SENDER;
	if (state->parse_verdict)
		return done(state, drop(ctx, packet, NULL, state->parse_verdict));
	detect_forwarded(ctx, packet);
	detect_direct(ctx, packet);
	if (has_cilium_nodes && runs_cilium(packet->tunnel))
		return begin_from_cilium(packet);
	if (packet->identity == IDENTITY_REMOTE_NODE)
		forget_snat_client(packet);
	return packet->identity == IDENTITY_WORLD ? STAGE_NODEPORT_TUNNEL : STAGE_CONNTRACK;
}

/* Packets that other nodes send through the tunnel: TC ingress of the VXLAN device. */
SEC("tc")
int from_overlay(struct __sk_buff *ctx)
{
	bool is_refused = is_strict && !is_decrypted(ctx);
	int action = unlikely(is_refused) ? FAST_MISS : fast_from_overlay(ctx);
	struct pipeline *state;
	enum stage next;

	if (likely(action != FAST_MISS))
		return end_ingress(ctx, action);
	if (is_injected_for_host(ctx))
		return TC_ACT_UNSPEC;
	state = begin_pipeline(HOOK_FROM_OVERLAY);
	if (!state)
		return TC_ACT_SHOT;
	next = begin_overlay(ctx, state, is_refused);
	if (has_egress_gateway)
		run_stage(ctx, state, &next, STAGE_EGRESS_REPLY, stage_egress_reply);
	run_stage(ctx, state, &next, STAGE_NODEPORT_TUNNEL, stage_nodeport_tunnel);
	run_stage(ctx, state, &next, STAGE_CONNTRACK, stage_conntrack);
	run_stage(ctx, state, &next, STAGE_HOST_NAT, stage_host_nat);
	run_stage(ctx, state, &next, STAGE_POLICY, stage_policy);
	if (unlikely(next == STAGE_NODEPORT)) {
		next = serve_host_port(ctx, state);
		run_stage(ctx, state, &next, STAGE_CONNTRACK, stage_conntrack);
		run_stage(ctx, state, &next, STAGE_POLICY, stage_policy);
	}
	if (is_egress_reply(&state->packet))
		run_stage(ctx, state, &next, STAGE_STORE, stage_egress);
	run_stage(ctx, state, &next, STAGE_STORE, stage_store);
	run_stage(ctx, state, &next, STAGE_DNS, stage_dns);
	run_stage(ctx, state, &next, STAGE_FORWARD, stage_forward);
	run_stage(ctx, state, &next, STAGE_RESET, stage_reset);
	return end_ingress(ctx, end_pipeline(ctx, state, next));
}

/* Packets that leave through the tunnel: TC egress of the VXLAN device. Packets of pods already
 * have their tunnel key. Packets of the host's stack get it here. */
SEC("tc")
int to_overlay(struct __sk_buff *ctx)
{
	enum stage next = STAGE_HOST_TO_TUNNEL;
	struct pipeline *state;
	int verdict;

	if (likely(ctx->tc_index == KEYED_INDEX) || parse_tunnel(ctx, NULL)) {
		ctx->tc_index = 0; /* a qdisc on the underlay may classify by it */
		return TC_ACT_OK;
	}
	state = begin_pipeline(HOOK_TO_OVERLAY);
	if (!state)
		return TC_ACT_SHOT;
	state->parse_verdict = parse(ctx, &state->packet);
	verdict = match_external_flow(ctx, state);
	if (verdict)
		return drop(ctx, &state->packet, NULL, verdict);
	verdict = track_host_nat(ctx, state);
	if (verdict)
		return drop(ctx, &state->packet, &state->info, verdict);
	run_stage(ctx, state, &next, STAGE_HOST_TO_TUNNEL, stage_host_to_tunnel);
	clear_from_pod(ctx);
	return end_pipeline(ctx, state, next);
}

/* Packets that arrive from outside the node: TC ingress of an uplink. VXLAN packets are left to the
 * kernel, and then reach from_overlay. */
SEC("tc")
int from_uplink(struct __sk_buff *ctx)
{
	struct pipeline *state;
	enum stage next;
	bool is_saved;

	if (is_l3_device(ctx)) {
		if (wireguard_port && is_wireguard_device(ctx))
			ctx->tc_index = DECRYPTED_INDEX;
		if (!has_ethernet_header(ctx)) {
			if (is_left_to_tunnel(ctx, 0, false) || !is_ip(ctx))
				return TC_ACT_UNSPEC;
			if (add_ethernet_header(ctx, HOOK_FROM_UPLINK))
				return TC_ACT_SHOT;
		}
	} else if (likely(is_left_to_tunnel(ctx, ETH_HLEN, false))) {
		return TC_ACT_UNSPEC;
	}
	if (is_injected_for_host(ctx))
		return TC_ACT_UNSPEC;
	state = begin_pipeline(HOOK_FROM_UPLINK);
	if (!state)
		return TC_ACT_SHOT;
	state->parse_verdict = parse(ctx, &state->packet);
	if (unlikely(state->parse_verdict || state->packet.protocol == IPPROTO_ICMP6)) {
		int action = defend_claims(ctx);

		if (action != TC_ACT_UNSPEC)
			return action;
	}
	if (is_strict && arrived_in_clear(ctx, state))
		return drop(ctx, &state->packet, NULL, -DROP_UNENCRYPTED);
	if (!state->parse_verdict && overlay_ifindex && is_to_tunnel(&state->packet))
		return TC_ACT_UNSPEC;
	next = masquerades && !state->parse_verdict ? STAGE_REVERSE_NAT : STAGE_ORIGIN;
	if (unlikely(state->parse_verdict))
		accept_error_copy(ctx, state);
	is_saved = unlikely(state->packet.fragment) && save_fragment(state);
	run_stage(ctx, state, &next, STAGE_REVERSE_NAT, stage_reverse_nat);
	run_stage(ctx, state, &next, STAGE_ORIGIN, stage_origin);
	run_stage(ctx, state, &next, STAGE_NODEPORT, stage_nodeport);
	run_stage(ctx, state, &next, STAGE_NODEPORT_NEW, stage_nodeport_new);
	run_stage(ctx, state, &next, STAGE_COPY_ERROR, stage_copy_error);
	run_stage(ctx, state, &next, STAGE_HOST, stage_host);
	run_stage(ctx, state, &next, STAGE_CONNTRACK, stage_conntrack);
	run_stage(ctx, state, &next, STAGE_HOST_NAT, stage_host_nat);
	run_stage(ctx, state, &next, STAGE_POLICY, stage_policy);
	run_stage(ctx, state, &next, STAGE_STORE, stage_store);
	run_stage(ctx, state, &next, STAGE_DNS, stage_dns);
	run_stage(ctx, state, &next, STAGE_FORWARD, stage_forward);
	run_stage(ctx, state, &next, STAGE_RESET, stage_reset);
	if (unlikely(is_saved))
		check_fragment_path(ctx, state);
	return end_ingress(ctx, end_pipeline(ctx, state, next));
}

/* Run the stages of to_uplink on an Ethernet frame; returns a TC action. */
static __always_inline int leave_by_uplink(struct __sk_buff *ctx)
{
	struct pipeline *state;
	enum stage next;

	if (complete_relayed(ctx) && !is_strict)
		return TC_ACT_UNSPEC;
	state = begin_pipeline(HOOK_TO_UPLINK);
	if (!state)
		return TC_ACT_SHOT;
	state->parse_verdict = parse(ctx, &state->packet);
	if (overlay_ifindex) {
		int verdict = tunnel_from_gateway(ctx, &state->packet);

		if (verdict)
			return end_pipeline(ctx, state, conclude(ctx, state, verdict));
	}
	if (is_strict && leaves_in_clear(ctx, state))
		return drop(ctx, &state->packet, NULL, -DROP_UNENCRYPTED);
	if (is_strict && relay_mark(ctx))
		return TC_ACT_UNSPEC;
	if (unlikely(ctx->tc_index == FROM_POD_INDEX)) {
		int verdict = track_host_nat(ctx, state) ?: tunnel_host_nat(ctx, state);

		if (verdict < 0)
			return drop(ctx, &state->packet, &state->info, verdict);
		if (verdict)
			return forwarded(ctx, &state->packet, verdict);
		clear_from_pod(ctx);
	}
	if (state->parse_verdict)
		next = STAGE_MASQUERADE;
	else
		next = masquerades ? STAGE_SNAT : STAGE_NODEPORT_REPLY;
	run_stage(ctx, state, &next, STAGE_SNAT, stage_snat);
	run_stage(ctx, state, &next, STAGE_NODEPORT_REPLY, stage_nodeport_reply);
	if (encrypts)
		run_stage(ctx, state, &next, STAGE_MASQUERADE, stage_pod_to_node);
	run_stage(ctx, state, &next, STAGE_MASQUERADE, stage_masquerade);
	return end_pipeline(ctx, state, next);
}

/* Packets that leave the node: TC egress of an uplink. Only packets of local pods and replies of
 * services are changed. */
SEC("tc")
int to_uplink(struct __sk_buff *ctx)
{
	bool is_l3 = is_l3_device(ctx);
	int action;

	if (is_l3 ? was_stripped(ctx) || is_left_to_tunnel(ctx, 0, true) || !is_ip(ctx)
		  : likely(is_left_to_tunnel(ctx, ETH_HLEN, true)))
		return TC_ACT_UNSPEC;
	if (!masquerades && !encrypts && !overlay_ifindex && ctx->tc_index != FROM_POD_INDEX &&
	    !has_external_flows())
		return TC_ACT_UNSPEC;
	if (is_l3 && add_ethernet_header(ctx, HOOK_TO_UPLINK))
		return TC_ACT_SHOT;
	action = leave_by_uplink(ctx);
	return is_l3 && action == TC_ACT_UNSPEC ? strip_ethernet_header(ctx) : action;
}
