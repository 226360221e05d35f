/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Interface to Envoy, which enforces HTTP and TLS rules (services/proxy).
 *
 * Envoy has a network namespace of its own, behind a veth pair whose host end is bound to the pods'
 * ingress block only. A connection under such a rule is delivered there with its addresses
 * unchanged, after DNAT. Envoy connects to the server from the client's address and another port.
 * It knows no identities, because the policy entry names the listener that has the rules.
 *
 * Envoy's namespace cannot use ARP or NDP. Its frames may have any destination MAC address, except
 * that the first byte is PROXY_TO_POD_MAC if and only if the socket has PROXY_TO_POD_MARK. Those
 * sockets are the upstream connections under ingress rules. */
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

enum proxy_link {
	PROXY_TO_POD_MARK = 1,
	PROXY_TO_POD_MAC = 0xc6,
};

/* Probes of servers (lib/envoy/probe.h). A probe of a local pod has no socket, so its entry in
 * cilia_handshakes directs the reply to Envoy. The data plane shows that it knows such entries:
 * the source MAC address of each SYN for Envoy starts with PROXY_TO_POD_MAC. */
#define PROXY_PROBE_LISTENER   0
#define PROXY_PROBE_FIRST_PORT 30001 /* between Envoy's ports and those of clients */
#define PROXY_PROBE_PORTS      2766

static __always_inline bool is_probe_port(__be16 port)
{
	return (__u16)(bpf_ntohs(port) - PROXY_PROBE_FIRST_PORT) < PROXY_PROBE_PORTS;
}

/* HTTP and TLS rules are entries of cilia_policy with the protocol PROXY_RULE_PROTOCOL. No packet
 * has that protocol, so the programs of a release without such rules ignore the entries. The
 * longest match for the peer's identity applies, or else the longest match for the wildcard.
 *
 * In these entries, `precedence` is a listener ID. `deny` means that the peer must be
 * authenticated; if `audit` is set too, a failure is only reported. `audit` alone means that an
 * audited deny rule matches.
 *
 * If the listener depends on toFQDNs, `precedence` lacks PROXY_RULE_LISTENER, and the entry refers
 * to an automaton (maps/dns_pattern.h) whose result has a bit for each rule that matches a name.
 * cilia_dns_patterns then maps such bits to a listener ID, and each listener ID to its cookie.
 * PROXY_RULE_LISTENER itself has the cookie for Envoy's upstream connections. */
enum proxy_rule {
	PROXY_RULE_PROTOCOL = 60, /* an IPv6 extension header, which the parser never reports */
	PROXY_RULE_LISTENER = 0x80000000, /* set in every listener ID */
	/* Flipped in the listener ID if a rule without HTTP or TLS fields allows the connection
	 * too. That listener has the same rules, but forwards requests that match none of them. */
	PROXY_RULE_OPEN = 0x40000000,
	/* Added to the listener ID for an endpoint in audit mode. Until that listener exists,
	 * connections go to the listener whose ID lacks this bit. */
	PROXY_RULE_AUDITED = 1,
	/* IDs that differ only in these bits are versions of one listener. An open connection stays
	 * on its version, which the agent keeps up to date
	 * (services/agent/features/proxy/listeners.py). */
	PROXY_RULE_VERSION = 0x7e,
	/* Keys in cilia_dns_patterns: the bits of the rules with TLS or header actions, and the
	 * listener that closes a connection for which no listener has all those rules. */
	PROXY_RULE_PROTECTING = 0x80000001,
	PROXY_RULE_CLOSING = 0x80000003,
};

struct http_proxy {
	__u32 ifindex;  /* host end of the veth pair; 0: there is no proxy */
	__u32 netns_id; /* ID of Envoy's network namespace in the node's (IFLA_LINK_NETNSID) */
	__u8 mac[6];    /* MAC address of the other end */
	__u8 pad[2];
};

/* Writer: the process that creates the link. Lifetime: pinned. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct http_proxy);
} cilia_http_proxy SEC(".maps");

struct handshake_key {
	struct address client;
	struct address server;
	__be16 client_port;
	__be16 server_port;
};

/* The listener ID of each recent SYN that was sent to Envoy.
 *
 * Writer: the forward stage, and the probes. Reader: the programs in Envoy's namespace. Lifetime:
 * pinned.
 */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 8192);
	__type(key, struct handshake_key);
	__type(value, __u32);
} cilia_handshakes SEC(".maps");
