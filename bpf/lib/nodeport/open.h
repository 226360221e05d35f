/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Creation of an external flow at its entry node: selection of the backend, the forwarding mode and
 * the source port. */
#pragma once

#include <linux/bpf.h>
#include <linux/in.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/address.h"
#include "lib/base/barrier.h"
#include "lib/base/config.h"
#include "lib/base/drop_reasons.h"
#include "lib/base/packet.h"
#include "lib/ct/entry.h"
#include "lib/emit/l3_device.h"
#include "lib/lb/backend.h"
#include "lib/lb/frontend.h"
#include "lib/lookup/cilium.h"
#include "lib/lookup/ipsec.h"
#include "lib/lookup/locate.h"
#include "lib/nat/mapping.h"
#include "lib/nat/ports.h"
#include "lib/nodeport/flow.h"
#include "lib/nodeport/replaced.h"
#include "lib/nodeport/table.h"
#include "lib/parse/l4.h"
#include "maps/address.h"
#include "maps/conntrack.h"
#include "maps/external.h"
#include "maps/identity.h"
#include "maps/ipcache.h"
#include "maps/nat.h"
#include "maps/service.h"

#define FIRST_CLIENT_PORT   1024
#define UDP_RECLAIM_SECONDS 2 /* idle time after which UDP gives up a port that is needed */

/* Start a selection for the outer key of a flow; returns false if the key has no frontend. */
static __always_inline bool find_external_frontend(struct lb_selection *selection,
						   const struct nat_key *key)
{
	selection->to = (struct frontend_key){key->local, key->local_port, key->protocol, true};
	selection->client = key->remote;
	selection->client_port = key->remote_port;
	return find_frontend(selection);
}

/* Return the tunnel endpoint for relayed packets to a remote pod or node; 0: they are routed. */
__noinline __be32 relay_tunnel_to(const struct address *address)
{
	struct ipcache_info known;
	__be32 node;

	if (!address)
		return 0;
	node = lookup_tunnel_node(address, &known);
	node = usable_tunnel(node, known.flags);
	return relays_by_tunnel || is_behind_tunnel(node) ? node : 0;
}

/* Clear `np->fresh`, and set its forwarding mode and tunnel for the selected backend; returns 0 or
 * a verdict. The mode is WAY_LOCAL or WAY_SNAT. prepare_external() may change it to WAY_DSR. */
__noinline int choose_mode(struct nodeport_context *np)
{
	struct location backend = {};

	if (!np)
		return -DROP_CT_CREATE;
	__builtin_memset(&np->fresh, 0, sizeof(np->fresh));
	locate(&np->selection.backend.address, &backend);
	if (!backend.identity)
		return backend.is_blocked ? -DROP_BARRED : -DROP_MARTIAN;
	if (backend.has_no_node)
		return -DROP_NO_REMOTE_NODE;
	np->fresh.way = WAY_LOCAL;
	if (backend.ifindex || backend.identity == IDENTITY_HOST)
		return 0;
	np->fresh.way = WAY_SNAT;
	np->fresh.tunnel = backend.tunnel;
	/* Cilium cannot read the LB option, so its pods are like backends outside the cluster. */
	np->fresh.is_to_pod = is_pod(backend.identity) &&
			      !(has_cilium_nodes && is_on_cilium(&np->selection.backend.address));
	if (relays_by_tunnel && np->fresh.is_to_pod)
		np->fresh.tunnel = relay_tunnel_to(&np->selection.backend.address);
	return is_unroutable_pod(&backend) ? -DROP_NO_ENDPOINT : 0;
}

/* Return true if a key is free. If the key `is_needed`, the flow that has it is evicted if
 * possible: a TCP flow of PRIORITY_LOW, or a UDP flow that has been idle for
 * UDP_RECLAIM_SECONDS. */
static __always_inline bool free_key(const struct nat_key *key, bool is_needed)
{
	const struct external_flow *flow = flow_with_key(key);

	if (!flow)
		return true;
	if (!is_needed || (key->protocol == IPPROTO_TCP ? priority_of(flow) != PRIORITY_LOW
							: !has_idled(flow, UDP_RECLAIM_SECONDS)))
		return false;
	remove_external(flow->number);
	return true;
}

/* Try one source port for the backend's side of `np->fresh`; returns true if the port is free.
 *
 * With a local backend the client keeps its own port, unless it already uses that port to the same
 * backend through another frontend. SNAT to a backend that is not a pod takes only every second
 * port. The other ports are left for masquerading, because pods may connect to the same address. */
__noinline int try_external_port(struct __sk_buff *ctx, struct nodeport_context *np, __u32 attempt)
{
	struct nat_ports ports = nat_ports();
	__u32 count = ports.last - ports.first + 1;
	__u32 drawn = bpf_get_prandom_u32();
	struct nat_key *inner;

	if (!np)
		return false;
	inner = &np->fresh.inner;
	if (np->fresh.way == WAY_LOCAL) {
		if (attempt)
			inner->remote_port = bpf_htons(drawn | FIRST_CLIENT_PORT);
		return free_key(inner, true);
	}
	if (!attempt && inner->protocol == IPPROTO_TCP)
		drawn = preferred_offset(&np->key, np->key.remote_port, count);
	drawn %= count;
	inner->local_port = bpf_htons(ports.first + (np->fresh.is_to_pod ? drawn : drawn & ~1));
	np->ends = *inner;
	np->ends.is_reply = 1;
	return ports.first && free_key(inner, attempt >= NAT_TRIES / 2) &&
	       is_port_free(ctx, &np->ends);
}

/* Replace an address of this node with its gateway, because Cilium sends packets for a node's own
 * address outside the tunnel. */
__noinline int replace_with_gateway(struct address *address)
{
	const struct address *gateway = address ? gateway_for(is_ipv4(address) ? 4 : 6) : NULL;

	if (address && gateway)
		*address = *gateway;
	return 0;
}

/* Set the inner key of `np->fresh`, whose forwarding mode and outer key are already set; returns 0
 * or a verdict. */
static __always_inline int find_inner_key(struct __sk_buff *ctx, struct nodeport_context *np)
{
	const struct backend *backend;
	struct nat_key *inner;

	backend = &np->selection.backend;
	inner = &np->fresh.inner;
	*inner = np->key;
	if (np->fresh.way == WAY_LOCAL) {
		inner->local = backend->address;
		inner->local_port = backend->port;
	} else {
		inner->remote = backend->address;
		inner->remote_port = backend->port;
		node_address(is_ipv4(&backend->address) ? 4 : 6, &inner->local);
		if (has_cilium_nodes && np->fresh.tunnel && !np->fresh.is_to_pod)
			replace_with_gateway(&inner->local);
		if (is_no_address(&inner->local))
			return -DROP_NAT_NO_PORT;
	}
	if (np->fresh.way == WAY_DSR) {
		inner->local = np->key.remote;
		inner->local_port = np->key.remote_port;
		return 0;
	}
	for (int i = 0; i < NAT_TRIES; i++)
		if (try_external_port(ctx, np, i))
			return 0;
	return -DROP_NAT_NO_PORT;
}

/* Check a client's address as locate_source() does at an uplink; returns its identity or a
 * verdict. */
__noinline int client_identity(const struct address *address)
{
	struct location client = {};

	if (address)
		locate(address, &client);
	if (!client.identity)
		return client.is_blocked ? -DROP_BARRED : -DROP_MARTIAN;
	return client.ifindex || (client.tunnel && !is_switching_path()) ? -DROP_INVALID_SOURCE
									 : (int)client.identity;
}

/* Return true if the client of a new flow is another node that calls a HostPort, and cannot be one
 * of that node's pods (lib/nodeport/snat_client.h). */
__noinline bool is_node_at_host_port(const struct nodeport_context *np)
{
	struct ipcache_info known;

	if (!np || !(np->selection.frontend.flags & FRONTEND_HOST_PORT))
		return false;
	lookup_tunnel_node(&np->key.remote, &known);
	return is_remote_node(known.identity) && known.flags & IPCACHE_KEEPS_PODS;
}

/* Find the frontend that the tuple `np->key` goes to; returns false if there is none. A connection
 * that the node opened from a frontend's port stays with the node. */
static __always_inline bool is_for_frontend(struct __sk_buff *ctx, const struct packet *packet,
					    struct nodeport_context *np)
{
	return find_external_frontend(&np->selection, &np->key) &&
	       (is_syn(packet) || socket_of(ctx, &np->key) != SOCKET_CONNECTED);
}

/* Replace the frontend in `selection` by its handover entry, if it has one. That is a DSR frontend
 * for the backends of the nodes that have just given up the address. */
__noinline bool select_handover(struct lb_selection *selection)
{
	struct frontend_key key;

	if (!selection || !(selection->frontend.flags & FRONTEND_LOCAL))
		return false;
	key = selection->to;
	key.is_external = FRONTEND_SCOPE_HANDOVER;
	return select_frontend(selection, &key);
}

/* Select the backend, forwarding mode and port of a new flow to the frontend in `np`, and build the
 * flow in `np->fresh`; returns 0 or a verdict. Only a DSR frontend accepts a connection mid-stream,
 * because the connection may have used another entry node until now. */
__noinline int prepare_external(struct __sk_buff *ctx, const struct packet *packet,
				struct nodeport_context *np, __u32 change_counter)
{
	struct lb_selection *selection;
	int client, verdict;

	if (!np || !packet)
		return -DROP_CT_CREATE;
	selection = &np->selection;
	if (packet->tcp_flags & TCP_RST)
		return -DROP_CT_INVALID;
	/* Replies bypass the host's stack, so only an IPsec interface can encrypt them. */
	if (was_decrypted(ctx) && !is_ipsec_device(ctx))
		return -DROP_UNENCRYPTED;
	client =
	    packet->hook == HOOK_FROM_OVERLAY ? IDENTITY_POD : client_identity(&packet->source);
	if (client < 0)
		return client;
	if (packet->protocol == IPPROTO_TCP && !is_syn(packet))
		select_handover(selection);
	verdict = take_replaced(packet, np) ? 0 : choose_backend(selection);
	if (!verdict)
		verdict = choose_mode(np);
	if (verdict)
		return verdict;
	if (packet->hook == HOOK_FROM_OVERLAY && np->fresh.way != WAY_LOCAL)
		return -DROP_NO_FRONTEND; /* the pod's own node has yet to learn the Service */
	if (packet->protocol == IPPROTO_TCP && !is_syn(packet) &&
	    !(selection->frontend.flags & FRONTEND_DSR))
		return -DROP_CT_MIDWAY;
	if (packet->protocol == IPPROTO_UDP && (selection->backend.port == bpf_htons(tunnel_port) ||
						packet->source_port == bpf_htons(tunnel_port)))
		return -DROP_ENCAP_PROHIBITED;
	if (selection->frontend.flags & FRONTEND_DSR && np->fresh.is_to_pod &&
	    is_external_identity(client) &&
	    !(backend_flags(&selection->backend) & BACKEND_IS_REMOTE))
		np->fresh.way = WAY_DSR;
	np->fresh.outer = np->key;
	np->fresh.sequence = bpf_ntohl(packet->sequence);
	np->fresh.service = selection->frontend.service;
	np->fresh.stamp = make_stamp(change_counter, 0);
	np->fresh.is_load = !!(selection->frontend.flags & FRONTEND_LEAST_LOADED);
	relate_to_replaced(packet, np);
	if (is_node_at_host_port(np))
		np->fresh.state |= EXTERNAL_FROM_NODE;
	flow_with_key(&np->key);
	return find_inner_key(ctx, np);
}

/* Return true if the backend of a flow still belongs to its frontend, and is still reached in the
 * same way. The flow is then stamped with `change_counter`, and its tunnel endpoint is
 * updated. */
__noinline int keeps_backend(struct nodeport_context *np, struct external_flow *flow,
			     __u32 change_counter)
{
	cpu_barrier(); /* as in begin_validation() */
	if (!np || !flow || !find_external_frontend(&np->selection, &flow->outer))
		return false;
	backend_of(flow, &np->selection.backend);
	np->selection.backend.service = np->selection.frontend.service;
	if (!keeps_flows(&np->selection.backend) || choose_mode(np) ||
	    is_relayed(&np->fresh) != is_relayed(flow) || np->fresh.is_to_pod != flow->is_to_pod)
		return false;
	flow->tunnel = np->fresh.tunnel;
	cpu_barrier();
	flow->stamp = make_stamp(change_counter, 0);
	return true;
}
