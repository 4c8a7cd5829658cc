/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * A client that repeats itself is not served, whatever the reason: a path that loses its packets,
 * an owner that is gone, or one that lacks the VIP. Only this host sees that, since the owner
 * answers the client directly.
 *
 * Each repetition takes another outer source port, and so another path where links or routers
 * spread flows (Protective ReRoute, Wetherall et al., SIGCOMM 2023). From the second one on, an
 * agent asks the owner's kernel whether it received the segment: the agent of this host, or, while
 * that does not run, another host's. Where no agent is left, the stack here answers the client.
 */
#ifndef XG_BPF_REPEATS_H
#define XG_BPF_REPEATS_H

#include "bpf/taken.h"
#include "bpf/tell_agent.h"

#define XG_TCP_WORDS_AT 12	/* the byte of the header that has its length; the window follows */
#define XG_PROBE_BYTES 1	/* a keep-alive or a probe of a closed window: no data */
#define TICKS(ns) ((ns) >> 24)	/* 17 ms each */
#define TICKS_MS(ticks) (((__u64)(ticks) << 24) / 1000000)
#define SINCE_SHIFT 2	/* from ticks to the unit of `since`, 67 ms */
#define REPEATED_TICKS 6u	/* 0.1 s: sooner, it is a fast retransmission or a duplicate ACK */
#define WAITED_TICKS 60u	/* 1 s: a client that waits for so long did not begin here */
#define PROBED_NS 2000000000ull	/* four probes: an agent of another host looks after this one */
#define PROBED_PATIENCE 8	/* so much longer is the answer left to that agent */

/* What a client sent last, in one word: all of them fit the second cache, and CPUs store one whole.
 * Flow and segment are hashes. A wrong match costs a question to the owner. */
union repeated {
	__u64 word;
	struct {
		__u64 flow : 12;
		__u64 segment : 13;
		__u64 at : 14;	/* it was sent last, in ticks, ... */
		__u64 since : 16;	/* ... and first; longer than any silence */
		__u64 times : 2;	/* it was repeated; 2: more often, or after a long wait */
		__u64 path : 7;	/* as in struct xg_packet */
	};
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, XG_RECENT);
	__type(key, __u32);
	__type(value, __u64);
} repeated SEC(".maps");

/* `place`: 0 to 7, in one cache line. */
static __always_inline __u64 *repeated_at(__u64 hash, __u32 place)
{
	__u32 index = ((__u32)hash ^ place) & (XG_RECENT - 1);

	return bpf_map_lookup_elem(&repeated, &index);
}

#define REPEATED_WAYS 4

/* The word of a flow, or else the oldest of four. Clients that repeat themselves in turns must not
 * share one, or neither would be noticed. Data and acknowledgements have words of their own,
 * because they may alternate. */
static __always_inline __u64 *repeated_of(__u64 hash, int data, __u64 ticks)
{
	__u64 *oldest = NULL;
	int most = -1;

	for (__u32 way = 0; way < REPEATED_WAYS; way++) {
		__u64 *at = repeated_at(hash, way << 1 | data);
		union repeated seen;
		int age;

		if (!at)
			return NULL;
		seen.word = *(volatile __u64 *)at;
		if (!seen.word || seen.flow == hash >> 52)
			return at;
		age = (ticks - seen.at) & 0x3fff;
		if (age > most) {
			most = age;
			oldest = at;
		}
	}
	return oldest;
}

/* When another host's agent probed this one last, as it does while it hears no agent here. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} probed SEC(".maps");

enum repeats {
	REPEATS_LITTLE = 0,	/* nothing is to be done but to send it */
	REPEATS_ASK,		/* another host's agent should find out why */
	REPEATS_UNSERVED,	/* the stack here may answer; taken */
};

/* Something that its receiver acknowledges. `header`: the four bytes at XG_TCP_WORDS_AT. */
static __always_inline int has_data(const struct xg_packet *packet, const __u8 *header)
{
	__u32 headers = (__u32)packet->l4_offset - packet->l3_offset;

	return (packet->tcp_flags & (XG_TCP_SYN | XG_TCP_FIN)) ||
	       packet->ip_len > headers + (header[0] >> 4) * 4 + XG_PROBE_BYTES;
}

/* One that counts as dead here gets nothing from this host: it cannot look after its clients. */
static __always_inline void note_probe(__u16 host)
{
	struct xg_owner_state *state = owner_state(host);
	__u64 now = bpf_ktime_get_coarse_ns();
	__u32 zero = 0;

	if (state && (state->flags & XG_OWNER_ACTIVE))
		bpf_map_update_elem(&probed, &zero, &now, BPF_ANY);
}

/* Another host's agent hears of this host's repeated segments: the format has room for the mark. */
static __always_inline int is_looked_after(const struct xg_config *cfg, __u64 now)
{
	__u32 zero = 0;
	__u64 *at = bpf_map_lookup_elem(&probed, &zero);

	return (cfg->encapsulation == XG_GUE || cfg->encapsulation == XG_GENEVE) && at && *at &&
	       now - *at < PROBED_NS;
}

/* For how long a client repeats its data before this host answers without an agent. Half the
 * silence: a client waits twice as long each time, so its next repetition would come too late. */
static __always_inline __u32 patience_ms(const struct xg_config *cfg, __u64 now)
{
	return cfg->silence_s * 500u * (is_looked_after(cfg, now) ? PROBED_PATIENCE : 1);
}

/* Nobody can find out why a client repeats its data. An agent that ran until a moment ago may only
 * be starved, on a loaded host: then it knows of the repetition, and goes on with it. */
static __always_inline int is_out_of_patience(const struct xg_config *cfg, __u64 now, __u32 for_ms)
{
	return for_ms >= patience_ms(cfg, now) &&
	       now - cfg->heartbeat_ns >= HEARTBEAT_LIMIT_NS + cfg->silence_s * 1000000000ull;
}

/* Of a segment that was repeated. */
static __always_inline int judge_repeated(const struct xg_config *cfg, struct xg_packet *packet,
					  __u64 hash, __u16 slot, int data,
					  const union repeated *seen, __u32 waited)
{
	__u64 now = bpf_ktime_get_coarse_ns();
	__u16 ago = (__u16)(TICKS(now) >> SINCE_SHIFT) - seen->since;
	__u64 waited_ms = TICKS_MS(waited);

	if (packet->tcp_flags & XG_TCP_SYN) {	/* it has no session that could live */
		take(packet, hash);
		return REPEATS_UNSERVED;
	}
	if (agent_alive(cfg)) {
		if (data && seen->times > 1)
			tell_agent(packet, XG_EVENT_REPEATED, slot,
				   waited_ms < 0xffff ? waited_ms : 0xffff, 0);
		return REPEATS_LITTLE;
	}
	if (data && is_out_of_patience(cfg, now, TICKS_MS((__u64)ago << SINCE_SHIFT))) {
		lend(packet, hash);
		return REPEATS_UNSERVED;
	}
	return seen->times > 1 ? REPEATS_ASK : REPEATS_LITTLE;
}

/* Notes a segment that is to be sent to another host, chooses its path, and reports it to this
 * host's agent if it was repeated. Returns an enum repeats. Not static, so that the verifier checks
 * it once. */
__noinline int note_repeats(struct xdp_md *ctx, struct xg_packet *packet, __u64 hash, __u16 slot)
{
	void *end = (void *)(long)ctx->data_end;
	__u8 *header = (void *)(long)ctx->data;
	struct xg_config *cfg = the_config();
	__u32 segment, waited;
	union repeated seen, now = {};
	__u64 ticks, *at;
	int data;

	if (!cfg || cfg->is_replay || !packet || packet->protocol != XG_PROTO_TCP)
		return REPEATS_LITTLE;
	header += XG_MASKED(packet->l4_offset, 0x7ff) + XG_TCP_WORDS_AT;
	if ((void *)(header + 4) > end)
		return REPEATS_LITTLE;
	data = has_data(packet, header);
	ticks = TICKS(bpf_ktime_get_coarse_ns());
	at = repeated_of(hash, data, ticks);
	if (!at)
		return REPEATS_LITTLE;
	seen.word = *(volatile __u64 *)at;
	/* an acknowledgement is repeated if neither its number nor its window has changed */
	segment = data ? packet->seq : ~(packet->ack + ((__u32)header[2] << 8 | header[3]));
	now.flow = hash >> 52;
	now.segment = segment * 0x9e3779b1u >> 19;
	now.at = ticks;
	if (seen.flow != now.flow || seen.segment != now.segment) {
		if (seen.flow == now.flow) {
			now.path = seen.path;
			if (data && seen.times > 1 && agent_alive(cfg))
				tell_agent(packet, XG_EVENT_GOES_ON, slot, 0, 0);
		}
		now.since = ticks >> SINCE_SHIFT;
		*(volatile __u64 *)at = now.word;
		packet->path = now.path;
		return REPEATS_LITTLE;
	}
	packet->path = seen.path;
	waited = (now.at - seen.at) & 0x3fff;
	if (waited < REPEATED_TICKS)
		return REPEATS_LITTLE;
	now.since = seen.since;
	now.times = seen.times || (data && waited >= WAITED_TICKS) ? 2 : 1;
	/* the loop knows no other paths */
	now.path = seen.path + !cfg->only_loops_send;
	packet->path = now.path;
	*(volatile __u64 *)at = now.word;
	return judge_repeated(cfg, packet, hash, slot, data, &now, waited);
}

/* Has this host's agent ask in the place of another one's, which sent the segment here for that.
 * `host`: that one, or 0 if it sent it to this host alone. Who sends a reset waits for nothing. */
__noinline int tell_repeated(struct xdp_md *ctx, struct xg_packet *packet, __u16 slot, __u16 host)
{
	__u8 header[4] = {};
	int data;

	if (!packet || packet->protocol != XG_PROTO_TCP || (packet->tcp_flags & XG_TCP_RST) ||
	    bpf_xdp_load_bytes(ctx, packet->l4_offset + XG_TCP_WORDS_AT, header, sizeof(header)))
		return 0;
	data = has_data(packet, header);
	packet->seq -= !data;
	tell_agent(packet, XG_EVENT_REPEATED_THERE, slot, host, 0);
	packet->seq += !data;
	return 0;
}

#endif
