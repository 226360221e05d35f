/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Configuration of the host firewall (host.c): the enforced versions, and the flows that no policy
 * can deny.
 *
 * Writer: the agent, as a change of cilia_change. Readers: host.c; in cilia.c, from_uplink, the
 * DNS programs and the holds. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

#include "maps/address.h"

/* Each version is a policy slot. Everything passes if the enforced slot is 0, or if its `identity`
 * is not the subject: an agent without a host firewall has then reused it. */
struct host_state {
	/* The trial version is enforced until this time (CLOCK_MONOTONIC); 0: there is no trial. */
	__u64 deadline_ns;
	__u32 confirmed_subject;
	__u32 trial_subject;
	__u32 confirmed_slot;
	__u32 trial_slot;
};

/* The only key is 0. It is a hash map because an update then replaces the value atomically. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4); /* with 1, its pressure would raise the alert for a full map */
	__type(key, __u32);
	__type(value, struct host_state);
} cilia_host_state SEC(".maps");

enum guard_peer {
	GUARD_PEER_PREFIX = 0,
	GUARD_PEER_NODES = 1,      /* of all clusters */
	GUARD_PEER_PODS = 2,       /* pods and health endpoints of the local cluster */
	GUARD_PEER_LOCAL_PODS = 3, /* all of cilia_endpoints */
	GUARD_PEER_UNHELD = 4,     /* for pods: a server on another node that no hold covers */
	GUARD_PEER_SNAPSHOT = 5,   /* no guard: the value is a peer's number in the snapshot */
	GUARD_PEER_NAME = 8,       /* a part of a DNS name; see lib/dns/guarded.h */
};

enum host_constant {
	HOST_DNS_IFINDEX = 1, /* stands for the host in the DNS caches and the event budgets */
	HOST_GUARD_BITS = 64, /* bits of a guard's key between `prefixlen` and `address` */
	/* Subject of the snapshot: the form of the confirmed version that the agent saves. */
	HOST_SNAPSHOT_SUBJECT = 0xfffffff,
	HOST_SNAPSHOT_REMOTE_POD = 0xffffff, /* its number for all pods of remote clusters */
};

struct host_guard_key {
	__u32 prefixlen; /* HOST_GUARD_BITS, plus the length of the prefix as in the ipcache */
	__u8 direction;  /* enum policy_direction */
	__u8 protocol;   /* 0: any */
	__be16 port;     /* destination port or ICMP type; 0: any */
	__u32 peer;      /* enum guard_peer */
	struct address address;
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 512000 + 65536); /* a snapshot may have every prefix of the ipcache */
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct host_guard_key);
	__type(value, __u32); /* the source port that the flow must have; 0: any */
} cilia_host_guards SEC(".maps");

/* Input of the program host_verdict, which returns 0 or an enum drop_reason. */
struct host_query {
	__u8 pad[16]; /* the kernel takes these bytes for an Ethernet header */
	struct address remote;
	struct address local;
	__be16 remote_port;
	__be16 local_port;
	__u16 slot; /* 0: no policy */
	__u8 protocol;
	__u8 direction; /* enum policy_direction */
};
