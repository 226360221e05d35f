/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* DNS over TCP for the host. Both connections use the device through which the host reaches the
 * server, and the host's stack sees only the first:
 *
 *   host to server    redirected from that device's egress to the proxy
 *   proxy to host     injected at that device's ingress
 *   proxy to server   redirected to that device's egress, with the MAC addresses of the host's SYN
 *   server to proxy   redirected from any device's ingress to the proxy */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_helpers.h>

#include "lib/dns/host_proxy.h"
#include "lib/dns/proxy.h"
#include "lib/host/lookups.h"
#include "lib/host/fast.h"
#include "lib/host/flows.h"
#include "lib/nat/ports.h"

/* Send a segment of the host's own connection to the proxy; returns a verdict. */
__noinline int divert_to_proxy(struct __sk_buff *ctx, struct host_context *host)
{
	struct host_proxied proxied = {.ifindex = ctx->ifindex};
	struct nat_key key;

	if (!host || !host->is_leaving)
		return -DROP_CT_INVALID;
	if (is_from_proxy(ctx)) /* the redirected segment, at the egress of the proxy's link */
		return 0;
	if (!ensure_ethernet(ctx, host) ||
	    bpf_skb_load_bytes(ctx, 0, proxied.macs, sizeof(proxied.macs)))
		return -DROP_INVALID_PACKET;
	proxied.identity = host->decision.peer.identity;
	proxied.is_guarded = host->decision.is_exempt;
	key = host->key;
	if (bpf_map_update_elem(&cilia_host_proxied, &key, &proxied, BPF_ANY))
		return -DROP_CT_CREATE;
	key.local_port = 0;
	if (bpf_map_update_elem(&cilia_host_proxied, &key, &proxied, BPF_ANY))
		return -DROP_CT_CREATE;
	return send_to_proxy(ctx);
}

/* Record a connection that the proxy opens; returns false if the host has not called that server,
 * or uses the same ports itself. */
static __always_inline bool open_upstream(struct __sk_buff *ctx, struct host_context *host)
{
	const struct host_proxied *template;
	struct host_proxied proxied;
	struct nat_key key;

	host_key_of(&host->packet, true, &host->key);
	key = host->key;
	key.local_port = 0;
	template = bpf_map_lookup_elem(&cilia_host_proxied, &key);
	if (!template || socket_of(ctx, &host->key) == SOCKET_CONNECTED)
		return false;
	proxied = *template;
	proxied.is_upstream = true;
	host->flow = (struct host_flow){.direction = POLICY_EGRESS, .kind = HOST_FLOW_UPSTREAM};
	store_host_flow(host);
	key.local_port = host->key.local_port;
	return !bpf_map_update_elem(&cilia_host_proxied, &key, &proxied, BPF_ANY);
}

/* Forward a segment that the proxy sends for the host; returns a verdict. */
__noinline int forward_from_proxy(struct __sk_buff *ctx, struct host_context *host)
{
	const struct host_proxied *proxied;

	if (!host || (is_syn(&host->packet) && !open_upstream(ctx, host)))
		return -DROP_CT_INVALID;
	proxied = find_host_proxied(&host->packet, false);
	if (proxied && !proxied->is_upstream && !has_opening_flags(host->packet.tcp_flags))
		return inject_for_host(ctx, proxied->ifindex);
	proxied = find_host_proxied(&host->packet, true);
	if (!proxied || !proxied->is_upstream ||
	    bpf_skb_store_bytes(ctx, 0, proxied->macs, sizeof(proxied->macs), 0))
		return -DROP_CT_INVALID;
	return bpf_redirect(proxied->ifindex, 0);
}
