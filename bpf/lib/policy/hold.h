/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The check that keeps a new pod apart from the nodes that do not know it yet (maps/hold.h). It
 * protects the policies of that node and its pods, so no local rule or audit mode overrides it. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/base/config.h"
#include "lib/base/packet.h"
#include "lib/lookup/cluster.h"
#include "lib/lookup/locate.h"
#include "lib/parse/l4.h"
#include "lib/policy/decision.h"
#include "maps/hold.h"
#include "maps/host_firewall.h"
#include "maps/identity.h"
#include "maps/policy.h"

/* Return true if the remote end of a pod's flow is a server that no host policy can deny it. */
__noinline bool is_unheld_server(const struct packet *packet, __u32 is_destination)
{
	struct host_guard_key key = {
	    .prefixlen = HOST_GUARD_BITS + 128,
	    .direction = POLICY_EGRESS,
	    .peer = GUARD_PEER_UNHELD,
	};

	if (!packet)
		return false;
	key.protocol = packet->protocol;
	if (is_destination) {
		key.port = packet->destination_port;
		key.address = packet->destination;
	} else {
		key.port = packet->source_port;
		key.address = packet->source;
	}
	return bpf_map_lookup_elem(&cilia_host_guards, &key);
}

/* Return true if a pod opens a flow to another node that may forward it to a pod, as a HostPort
 * does. Flows to Services are exempt, so that a held pod reaches the API server. */
static __always_inline bool may_call_host_port(const struct packet *packet)
{
	return packet->hook == HOOK_FROM_POD && !packet->translation &&
	       (!packet->is_known || is_syn(packet));
}

/* Return true if a flow between a local pod and another node or its pods must wait. At least one
 * end must be local. */
__noinline bool is_flow_held(const struct packet *packet, const struct decision *decision)
{
	struct hold_key key = {.prefixlen = 32 + 128};
	__u32 peer;

	if (!packet || !decision || (decision->source.endpoint && decision->destination.endpoint))
		return false;
	if (decision->source.ifindex) {
		key.endpoint = decision->source.endpoint;
		key.address = packet->destination;
		peer = decision->destination.identity;
	} else {
		key.endpoint = decision->destination.endpoint;
		key.address = packet->source;
		peer = decision->source.identity;
	}
	if (key.endpoint && is_remote_node(peer) &&
	    (has_host_firewall || may_call_host_port(packet)))
		return bpf_map_lookup_elem(&cilia_holds, &key) &&
		       !is_unheld_server(packet, decision->source.ifindex);
	return is_pod(peer) && bpf_map_lookup_elem(&cilia_holds, &key) &&
	       unknown_pod_of(peer) == IDENTITY_POD;
}
