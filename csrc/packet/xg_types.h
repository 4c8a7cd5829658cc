/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Defines the keys, table layout, events and limits that user space and BPF share.
 *
 * This file has only types. Each struct is in memory that two programs read (C and BPF, or C and
 * Python), so its size is asserted. BPF includes this file, so it may use only uapi headers. Fields
 * named *_be are in network order, and all others are in host order.
 */
#ifndef XG_TYPES_H
#define XG_TYPES_H

#include <linux/types.h>

/* ---- hosts ---- */

#define XG_HOST_MAX 65000	/* The highest host id that an operator may configure. */
/* The host id that means "no host". An application may store it as a session's owner in its own
 * table. */
#define XG_HOST_UNOWNED 65535
#define XG_OWNERS 65536	/* The size of the owner array, so that every 16-bit id is a valid index. */

#define XG_OWNER_ACTIVE 0x01	/* The host may own sessions and receive strays. */
/* The host's table entries from its previous epoch are valid too. This flag is set while the host
 * has restarted and its new snapshot has not arrived yet. */
#define XG_OWNER_PREVIOUS 0x02
/* The next three values are the reset policies for the clients of a host's lost sessions. Sessions
 * are lost if their owner died, left, is unreachable, or restarted without them. A policy applies
 * to the entries of the host's previous epoch, unless XG_OWNER_PREVIOUS keeps them valid. With
 * XG_OWNER_UNREACHABLE, it also applies to those of the current epoch. */
#define XG_OWNER_GRACE 0x04	/* The clients wait, because the owner may return. */
#define XG_OWNER_RESET 0x08	/* The local stack resets the clients. */
/* The local stack resets only the clients that retransmit. */
#define XG_OWNER_RESET_ON_RETRANSMIT (XG_OWNER_GRACE | XG_OWNER_RESET)
#define XG_OWNER_UNREACHABLE 0x10	/* The sessions of the host's current epoch are lost too. */
/* The mask of a 3-bit counter of the host's failures, which distinguishes one failure from the
 * next. */
#define XG_OWNER_LOSS 0xe0
#define XG_OWNER_LOSS_ONE 0x20

#define XG_NO_TEMPLATE 0xffff	/* The host is active, but has no header template yet. */

/* The state that all table entries of one owner depend on. It is read and written as one aligned
 * 64-bit word, so that the epoch, flags and template change atomically. */
struct xg_owner_state {
	/* The generation of the owner's table entries. Each entry stores the epoch in which it was
	 * written, and is invalid if that differs from this one. Incrementing the epoch therefore
	 * removes all of a dead owner's entries in O(1). */
	__u8 epoch;
	__u8 flags;		/* XG_OWNER_* */
	__u16 template_index;	/* An index into the template array, or XG_NO_TEMPLATE. */
	/* The number of clients of lost sessions that have sent a packet and have not been reset
	 * yet. The XDP program counts them. A concurrent store by the agent may overwrite some of
	 * its updates. */
	__u32 waiting;
};

/* ---- session table: one layout for user space and BPF ---- */

#define XG_TABLE_MAGIC 0x58475442u	/* "XGTB" */
#define XG_TABLE_LAYOUT 3		/* Increases with every change of the structs below. */
#define XG_BUCKET_ENTRIES 4

#define XG_META_USED 0x80	/* The slot holds an entry. */
/* The entry lingers: its session has closed from FIN_WAIT or CLOSING, but its last packets may
 * still arrive. A full table may evict such an entry. */
#define XG_META_LINGER 0x01
#define XG_META_DISPLACED 0x02	/* The entry is in its second bucket. */
/* The flag 0x04 is taken by table/session_idle.h, and occurs in no BPF map. */
/* The mask of a bucket's overflow count: the number of entries that have this bucket as their first
 * bucket, but are stored in their second. The count is kept in the flags of the bucket's first
 * slot, even if that slot is free. It saturates at 15. */
#define XG_META_OVERFLOW_COUNT 0x78
#define XG_META_OVERFLOW_ONE 0x08

/* The meta word is the 64-bit value that an entry stores beside its key. From its lowest bit, it
 * holds the check bits (the upper 32 bits of the key's hash), the owner (16 bits), the epoch (8)
 * and the flags (8). Zero marks a free slot. */
#define XG_META_CHECK_SHIFT 0
#define XG_META_OWNER_SHIFT 32
#define XG_META_EPOCH_SHIFT 48
#define XG_META_FLAGS_SHIFT 56

/* The exact key of an IPv4 session; compared as one 64-bit word. */
struct xg_key4 {
	__u32 address_be;	/* client address */
	__u16 port_be;		/* client port */
	__u16 slot;		/* service slot, local to this host */
};

/* The exact key of an IPv6 session; compared as three 64-bit words. */
struct xg_key6 {
	__u8 address[16];	/* client address, network order */
	__u16 port_be;
	__u16 slot;
	__u32 zero;		/* Always 0, so that the key has no uninitialized padding. */
};

struct xg_entry4 {
	__u64 key;		/* struct xg_key4 */
	__u64 meta;
};

struct xg_entry6 {
	__u64 key[3];		/* struct xg_key6 */
	__u64 meta;
};

struct xg_bucket4 {
	struct xg_entry4 entries[XG_BUCKET_ENTRIES];
};

struct xg_bucket6 {
	struct xg_entry6 entries[XG_BUCKET_ENTRIES];
};

/* The table's header. It takes the place of element 0 in the array of buckets, so bucket i is
 * element i + 1. */
struct xg_table_header {
	__u32 magic;
	__u32 layout;
	__u32 family;		/* 4 or 6 */
	__u32 buckets;		/* The number of buckets that follow, which is even. */
	__u64 hash_key[2];	/* The SipHash-1-3 key, chosen at random at start. */
	/* The number of times that an entry has moved to its other bucket. The count is incremented
	 * after the entry is copied, and before its old slot is cleared. */
	__u64 moves;
	__u64 reserved[3];
};

/* ---- events: BPF to agent, and agent to record codec ---- */

enum xg_event_kind {
	/* These events concern a local session. */
	XG_EVENT_OPEN = 1,		/* The socket became established. */
	XG_EVENT_CLOSE = 2,		/* The socket closed from LAST_ACK or by a reset. */
	XG_EVENT_CLOSE_LINGER = 3, /* The socket closed into TIME_WAIT, so its entry lingers. */
	/* The kernel has the session, but the table does not assign it to this host. */
	XG_EVENT_CLAIM = 4,

	/* These events concern a packet. */
	XG_EVENT_MISS = 5,		/* The packet was flooded, because no owner is known. */
	/* `host` sent the packet here, but the kernel has no socket for it. */
	XG_EVENT_MISDIRECTED = 6,
	/* A path probe arrived from `host`, or its echo did. `slot` has the probe's echo field. */
	XG_EVENT_PATH = 7,
	XG_EVENT_ECHO = 22,
	XG_EVENT_RETRANSMIT = 16,		/* A forwarded segment was retransmitted. */
	/* A host without an agent received a retransmission or a miss, and sent the packet here.
	 * `host` is the sender's id if the packet was flooded, and otherwise 0. */
	XG_EVENT_RETRANSMIT_REMOTE = 17,
	/* The first packet of a lost session arrived. `host` is the session's failed owner. */
	XG_EVENT_LOST_CLIENT = 20,

	/* These events are written to the history, and their time is CLOCK_TAI. */
	XG_EVENT_STRAYED = 8,		/* `host` forwarded the session's first stray. */
	XG_EVENT_HANDED_OFF = 21,	/* `host` handed the new session to this host. */
	XG_EVENT_MOVED = 9,		/* A different `host` now forwards the session's strays. */
	/* The session closed. `host` forwarded the session's last stray, or is XG_HOST_UNOWNED if
	 * there were no strays. */
	XG_EVENT_ENDED = 10,
	/* The client was reset. `host` is the owner in the table, or the host that the cause names,
	 * or XG_HOST_UNOWNED. `ack` is 0. Stored histories may lack the host and the cause. */
	XG_EVENT_RESET = 11,
	XG_EVENT_CHANGE = 12,		/* The router's next hops changed. */
	XG_EVENT_HOST_DOWN = 13,		/* `host` died or left. */
	XG_EVENT_HOST_UP = 14,		/* `host` returned. */
	XG_EVENT_GAP = 15,		/* No agent wrote the history for a while. */
};

/* The reason why a service's socket closed, as far as the kernel's state shows it. */
enum xg_end {
	XG_END_BY_HOST = 1,		/* The proxy closed first. */
	XG_END_BY_CLIENT = 2,		/* The client closed first. */
	XG_END_CLIENT_RESET = 3,
	XG_END_HOST_RESET = 4,		/* The proxy closed the socket with a reset. */
	XG_END_UNREAD = 5, /* The proxy's close caused a reset, because there was unread data. */
	XG_END_TIMEOUT = 6,		/* The client stopped responding. */
	XG_END_ABORTED = 7,	/* The socket was killed from outside the proxy, as by `ss -K`. */
	XG_END_DISOWNED = 8,		/* The client no longer had the connection. */
};

/* The reason why this host reset a client. The numbers are stored in history files. */
enum xg_reset_cause {
	XG_RESET_OWNER_DOWN = 1,	/* The owner was declared dead, or has left. */
	XG_RESET_OWNER_UNREACHABLE = 2,	/* The owner is a member, but packets do not reach it. */
	XG_RESET_OWNER_RESTARTED = 3,	/* The owner restarted or returned without the session. */
	XG_RESET_UNCLAIMED = 4,	/* The tables are complete, and no host claimed the flood. */
	XG_RESET_NO_AGENT = 5,		/* No agent was running that could query the hosts. */
	/* Only the agent records these causes, after a socket query. */
	XG_RESET_NO_SOCKET = 6,		/* All queried hosts denied having the session. */
	XG_RESET_NO_REPLY = 7,		/* `host` did not reply, and no other host has it. */
	XG_RESET_OUT_OF_WINDOW = 8,	/* `host` has a socket that does not accept the segment. */
};

/* One record of the BPF ring buffers and of the socket iterator. `kind` selects the member of each
 * union. */
struct xg_event {
	__u8 kind;		/* enum xg_event_kind */
	__u8 family;		/* 4 or 6 */
	__u16 slot;		/* service slot */
	__u16 port_be;		/* client port */
	union {
		__u16 detail;	/* Aliases the other members, for code that only copies them. */
		__u16 host;		/* A host id, for the kinds that name a host. */
		/* For an OPEN from the socket iterator: no CLOSE event will follow for this socket,
		 * so the agent must poll for its close. */
		__u16 needs_polling;
		/* For CLAIM: conntrack has the session, and no socket does. The value is 1 if its
		 * destination is translated, and 2 if only its source is. */
		__u16 is_nat;
		/* For MISS: only the agent can reset this client. The XDP program resets a client
		 * only when it retransmits data, and this packet has no TCP data. */
		__u16 needs_agent;
	};
	union {
		__u32 seq;		/* The segment's sequence number. */
		__u32 probe_len;	/* For PATH: the size of this probe in bytes. */
		__u32 was_flooded; /* For STRAYED and MOVED: the sender did not know the owner. */
		__u32 close_reason;	/* For ENDED: an enum xg_end. */
		__u32 reset_cause;	/* For RESET: an enum xg_reset_cause. */
		__u32 sessions;	/* For CHANGE: the number of sessions that began to stray. */
		__u32 gap_s;		/* For GAP: the length of the gap. */
	};
	union {
		__u32 ack;		/* The segment's acknowledgement number. */
		__u32 probe_len_max;	/* For PATH: the size of the sender's largest probe. */
		__u32 strayed_ms;	/* For ENDED: the time since the first stray. */
	};
	/* The client's address. An IPv4 address takes the first 4 bytes, and the rest is 0. */
	__u8 address[16];
	__u64 at_ns;		/* CLOCK_MONOTONIC */
};

_Static_assert(sizeof(struct xg_owner_state) == 8, "one 64-bit word");
_Static_assert(sizeof(struct xg_key4) == 8, "one 64-bit word");
_Static_assert(sizeof(struct xg_key6) == 24, "three 64-bit words");
_Static_assert(sizeof(struct xg_bucket4) == 64, "one cache line");
_Static_assert(sizeof(struct xg_bucket6) == 128, "two cache lines");
_Static_assert(sizeof(struct xg_table_header) == 64, "fits in the smallest bucket");
_Static_assert(sizeof(struct xg_event) == 40, "shared with BPF and Python");

#endif
