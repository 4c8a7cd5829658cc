/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Wakes the agent when an urgent gossip datagram arrives.
 *
 * The program is a socket filter on the gossip sockets, and accepts every datagram. Heartbeats and
 * log batches cause no wake-up: the agent reads them from all hosts together in its next iteration.
 */
#include <linux/bpf.h>
#include <bpf/bpf_helpers.h>

/* The size of the wake-up ring buffer. It must be a multiple of the page size, which may be 64
 * KiB. */
#define RING_BYTES 65536
#define WAKEUP_BYTES 8
/* The offset of the gossip datagram's type field, which follows the UDP header and the version
 * (docs/internals/wire-format.md). */
#define TYPE_AT 9
#define TYPE_MASK 0x7f
#define TYPE_LOG 1
/* The most datagrams that may wait without a wake-up: an eighth of the sockets' capacity. */
#define UNREAD_MAX 512

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, RING_BYTES);
} calls SEC(".maps");

/* The number of datagrams that caused no wake-up since the agent's last read. The agent sets the
 * count back to 0. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} quiet SEC(".maps");

static __always_inline int may_wait(void)
{
	__u32 zero = 0;
	__u64 *count = bpf_map_lookup_elem(&quiet, &zero);

	return count && __sync_fetch_and_add(count, 1) < UNREAD_MAX;
}

SEC("socket")
int xg_gossip_call(struct __sk_buff *skb)
{
	__u8 type = 0;
	void *record;

	bpf_skb_load_bytes(skb, TYPE_AT, &type, sizeof(type));
	if ((type & TYPE_MASK) != TYPE_LOG || !may_wait()) {
		record = bpf_ringbuf_reserve(&calls, WAKEUP_BYTES, 0);
		if (record)	/* If the ring is full, a wake-up is already pending. */
			bpf_ringbuf_discard(record, 0);	/* Even a discard wakes the agent. */
	}
	return -1;	/* Keep all bytes of the datagram. */
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
