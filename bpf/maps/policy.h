/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Policy maps of the identities that have endpoints on this node.
 *
 * The agent gives each such identity a policy slot. The identity's entries are in cilia_policy
 * under {slot, set}. Each slot has two sets, and its version in cilia_policy_slots names the set
 * that is enforced. The agent writes changed rules into the other set and then stores the version,
 * so a packet sees either the old policy or the new one. Slots that must change together store
 * their version as `next`, which is enforced from `epoch` on. One store to cilia_policy_epoch then
 * switches all of them.
 *
 * A lookup tries each shape in use (enum policy_shape), longest first. It probes for the peer's
 * identity and for the wildcard identity. It can skip the wildcard if all entries name a peer. Of
 * the longest match of each kind, the higher precedence wins, then the longer match, then the entry
 * for the peer's identity.
 *
 * Peers that have the same entries share them as a peer set. Such a peer has a single entry
 * (SHAPE_ANY, `is_member`) with the ID of its peer set. No identity has that ID, and the lookup
 * uses it in place of the peer's identity. So 10,000 peers with 200 ports need 10,200 entries, and
 * one store adds a peer.
 *
 * If a version has `every_pod` set, every pod of the local cluster is a member of
 * PEER_SET_EVERY_POD, unless it has its own SHAPE_ANY entry. A rule for all pods is therefore
 * written once, and also applies to identities that the node has never received.
 *
 * If other rules deny some pods, such an identity may be one of them. The slot then has a SHAPE_ANY
 * entry under PEER_SET_SHARED, which limits PEER_SET_EVERY_POD to the members of a shared set. That
 * set is a bitmap of identities in a slot of its own, so all subjects of a cluster-wide denial use
 * one copy. The entry's `precedence` is the bitmap's slot << 1 | set. If it is 0, there is no
 * limit. cilia/contracts/shared_sets.py describes the bitmap.
 *
 * Pods of remote clusters (lib/lookup/cluster.h) have entries only as members of peer sets. A
 * remote pod that is not a member is treated as the unknown pod of its cluster, whether that is
 * allowed or denied. Rules about all pods of a cluster therefore apply whichever identity of its
 * range that cluster sends.
 *
 * Writer: the agent, from the resolved policy. Readers: every program, on the first packet of a
 * flow, and on a flow's next packet after a change. Lifetime: pinned; outlives the agent. */
#pragma once

#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

enum policy_limit {
	POLICY_SLOTS = 4096, /* maximum number of identities with local endpoints */
	POLICY_ENTRIES = 262144,
	ADDRESS_BUCKETS = 65536,
};

/* Precedence of an entry, encoded as in Cilium's pkg/policy/types/entry.go. Bits 31 to 8 encode
 * priority level 0. The gaps between the values of the low byte are left for proxy redirects.
 *
 * Entries about authentication have `deny` set, so that a release without it fails closed. An audit
 * must not lift a requirement, so a slot with such entries has no PRECEDENCE_AUDITED_DENY. */
enum policy_precedence {
	PRECEDENCE_AUDITED_DEFAULT = 0xffffff00, /* default deny of a policy in audit mode */
	PRECEDENCE_ALLOW = 0xffffff01,
	PRECEDENCE_AUDITED_AUTH = 0xffffff80,     /* PRECEDENCE_AUTH of a policy in audit mode */
	PRECEDENCE_LOW_AUDITED_DENY = 0xffffff81, /* replaces PRECEDENCE_AUDITED_DENY */
	PRECEDENCE_AUTH = 0xffffff82, /* allows authenticated peers, and denies others */
	PRECEDENCE_AUTH_AUDITED_DENY = 0xffffff83, /* PRECEDENCE_AUTH under an audited deny rule */
	PRECEDENCE_AUTH_FAILS = 0xffffff84,        /* a deny rule with DROP_AUTH_REQUIRED */
	PRECEDENCE_AUDITED_DENY = 0xfffffffe,
	PRECEDENCE_DENY = 0xffffffff, /* nothing overrides it, so the search may stop */
};

/* In a direction with ClusterNetworkPolicy, an entry's precedence has these bits above the low byte
 * of its enum policy_precedence. Each entry is the finished result of all tiers. An Admin Accept is
 * an allow with PRECEDENCE_DENY. Programs that lack these bits see a plain allow or denial. */
enum tier_bits {
	TIER_MASK = 0xf0000000,
	TIER_ENTRY = 0xe0000000,    /* the value under TIER_MASK */
	TIER_PEER = 0x08000000,     /* makes a peer's entry outrank every entry of the wildcard */
	TIER_UNMARKED = 0x04000000, /* a default deny that marks no audited deny rule */
	TIER_BY_RULE = 0x02000000,  /* a default deny that a Baseline rule causes */
	/* The outcome differs by address family, and this is the stricter one. The other is the
	 * peer's entry with FAMILY_RULE_PROTOCOL and SHAPE_PROTOCOL. Its port is twice the number
	 * under TIER_NAMES, plus 1 if it is for IPv6. No external peer has such entries. */
	TIER_BY_FAMILY = 0x01000000,
	/* Number of the list of domainNames that are accepted in spite of the entry; 0: none. The
	 * list is an entry of the peer or the wildcard, with PROTOCOL_DNS_UDP, SHAPE_PROTOCOL and
	 * this number as its port. */
	TIER_NAMES = 0x00ffff00,
};

enum family_rule {
	FAMILY_RULE_PROTOCOL = 255, /* reserved; a packet matches SHAPE_PROTOCOL only at port 0 */
};

/* The shape of an entry is its prefix length over {protocol, port}. 0: any protocol. 1 + n: one
 * protocol, and the n leading bits of the port. */
enum policy_shape {
	SHAPE_ANY = 0,
	SHAPE_PROTOCOL = 1,
	SHAPE_PORT = 17,
	SHAPES = 18,
};

/* Peer sets with a fixed ID. The IDs of all other peer sets have bit 31 set. */
enum peer_set {
	PEER_SET_SHARED = 252,
	PEER_SET_EVERY_POD = 254, /* never used as an identity */
};

enum policy_direction {
	POLICY_INGRESS = 0,
	POLICY_EGRESS = 1,
};

/* One version of a slot's policy. It is a single 64-bit word, so that it changes atomically. */
struct policy_version {
	/* Grows with each change that can alter a verdict. 0: no policy yet, so deny. */
	__u32 revision;
	__u32 set : 1;   /* which of the slot's two sets of entries is enforced */
	__u32 audit : 1; /* audit mode: denied packets are reported and forwarded */
	/* Bit d: direction d (enum policy_direction) has no entry for the wildcard identity. It is
	 * always safe to leave a bit clear. */
	__u32 named_only : 2;
	/* Bit d: in direction d, pods of the local cluster without a SHAPE_ANY entry are members of
	 * PEER_SET_EVERY_POD. */
	__u32 every_pod : 2;
	__u32 has_names : 1; /* there are entries about names (maps/dns_pattern.h) */
	__u32 proxied : 2;   /* bit d: direction d has HTTP or TLS rules (maps/http_proxy.h) */
	__u32 unused : 5;
	__u32 shapes : 18; /* bit s: entries of shape s exist; extra bits are harmless */
};

struct policy_slot {
	struct policy_version current;
	struct policy_version next; /* enforced once cilia_policy_epoch has reached `epoch` */
	__u32 epoch;                /* 0: `next` is unused */
	__u32 identity;
};

_Static_assert(sizeof(struct policy_version) == 8, "policy_version");
_Static_assert(sizeof(struct policy_slot) == 24, "policy_slot");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, POLICY_SLOTS);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct policy_slot);
} cilia_policy_slots SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, __u32);
} cilia_policy_epoch SEC(".maps");

/* Layout of cilia_change. The low four bits count the changes in progress. The other bits count the
 * completed changes. */
enum change_part {
	CHANGE_UNDER_WAY = 0x0f,
	CHANGE_DONE = 0x10,
};

/* The change counter. It covers every change that can alter a verdict: policy slots, the epoch,
 * cilia_addresses, entries added to cilia_policy in place, and the service changes that
 * maps/service.h names. A writer adds 1 before its first store, and CHANGE_DONE - 1 after its last.
 *
 * A program reads the counter before any other state. If it then finds an entry valid, and no
 * change was in progress, it stores that value in the entry as its "stamp". The entry needs no
 * further validation while the counter keeps that value. No stamp is valid while a change is in
 * progress, so each store of the change takes effect immediately. The counter repeats a value after
 * 2^28 changes, and no entry stays idle for that long.
 *
 * Writers: the agent, and learn_mac(). At startup the agent completes any change that the previous
 * agent left in progress. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, __u32);
} cilia_change SEC(".maps");

/* Address counters: how often an address has changed its owner. Addresses share a counter (a
 * bucket) by their last two bytes, in network order; see bucket_of().
 *
 * The `generation` of a conntrack entry is the sum of the revisions of its two policy slots and the
 * counters of its two addresses. All four only grow, so an equal sum means that none of them has
 * changed. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, ADDRESS_BUCKETS);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, __u32);
} cilia_addresses SEC(".maps");

struct policy_key {
	__u16 slot; /* index into cilia_policy_slots */
	__u8 set;
	__u8 direction; /* enum policy_direction, seen from the slot's endpoints */
	__u32 identity; /* the peer's identity or peer set; 0: wildcard */
	__be16 port;    /* destination port or ICMP type, masked to the shape's bits */
	__u8 protocol;  /* 0 in SHAPE_ANY */
	__u8 shape;
};

struct policy_entry {
	/* The higher value wins. If `is_member` is set, the agent uses it to flag remote-cluster
	 * pods. */
	__u32 precedence;
	__u32 cookie; /* identifies the policy in events; if `is_member`, the peer set's ID */
	__u8 deny;
	__u8 audit;
	__u8 is_member; /* not a verdict: look up the peer set's entries instead */
	__u8 pad;
};

_Static_assert(sizeof(struct policy_key) == 12, "policy_key");
_Static_assert(sizeof(struct policy_entry) == 12, "policy_entry");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, POLICY_ENTRIES);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct policy_key);
	__type(value, struct policy_entry);
} cilia_policy SEC(".maps");
