/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Open connections for which policy selects another Envoy listener than the one that accepted them.
 *
 * A socket cannot leave its listener, its *home*. The policy stage therefore asks cilia-proxy to
 * give the connection the other listener's rules, and drops the connection's packets until then.
 * The conntrack entry keeps naming the home, but without PROXY_RULE_LISTENER, so that a forged SYN
 * cannot open another connection there.
 *
 * The two writers may overwrite each other. That is safe, because a packet passes only if the entry
 * is confirmed for the listener that policy selects, and otherwise repeats the request. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

enum move_state {
	MOVE_STATE_PENDING = 0,
	MOVE_STATE_CONFIRMED = 1,
	MOVE_STATE_REFUSED = 2,
	/* The connection has ended. cilia-proxy deletes the entry once Envoy has forgotten it. */
	MOVE_STATE_OBSOLETE = 3,
};

struct move_key {
	struct address client;
	struct address server;
	__be16 client_port;
	__be16 server_port;
	__u32 home; /* listener ID without PROXY_RULE_VERSION and PROXY_RULE_AUDITED */
};

struct move {
	__u64 since_ns; /* time of the request */
	__u32 listener; /* 0: no HTTP or TLS rule applies */
	__u32 state;    /* enum move_state */
};

/* Writers: the policy stage and cilia-proxy. Lifetime: pinned. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 65536);
	__type(key, struct move_key);
	__type(value, struct move);
} cilia_proxy_moves SEC(".maps");

/* Wakes cilia-proxy after a write to cilia_proxy_moves. The records have no meaning. */
struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 65536);
} cilia_move_events SEC(".maps");
