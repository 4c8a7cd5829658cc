/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only */
/*
 * Detects a listener whose proxy is stuck: connections wait, and the proxy accepts none.
 *
 * The kernel does not record when a listener last accepted. But its accept queue is a FIFO, from
 * which only accept() and the listener's close remove a connection (reqsk_queue_remove() in
 * include/net/request_sock.h). So the proxy is stuck if the same connection stays at the head.
 */
#ifndef XG_BPF_ACCEPT_QUEUE_H
#define XG_BPF_ACCEPT_QUEUE_H

#include "bpf/lib/kernel_types.h"
#include "bpf/lib/maps.h"

/* A proxy under a CPU quota or in a garbage collection pauses for much less than this. */
#define STUCK_AFTER_MS 2000
/* Two listeners that share an entry overwrite each other's head, and then seem to be working. */
#define WATCHED_LISTENERS 4096

/* Each entry has the connection at the head in its upper half, and the time in ms at which it was
 * first seen there in its lower half. One store writes both. The index is the listener's inode
 * number, modulo the size. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, WATCHED_LISTENERS);
	__type(key, __u32);
	__type(value, __u64);
} queue_heads SEC(".maps");

/* The queue is read without its lock. A load through a stale pointer yields another value or 0,
 * which counts as progress. */
static __always_inline int is_stuck(struct bpf_sock *sk)
{
	struct inet_connection_sock *listener = (void *)bpf_skc_to_tcp_sock(sk);
	struct request_sock *head = listener ? listener->icsk_accept_queue.rskq_accept_head : NULL;
	__u64 *at, entry, connection;
	__u32 index;

	if (!head)
		return 0;
	/* Each connection has a random hash, also with SYN cookies (tcp_create_openreq_child() in
	 * net/ipv4/tcp_minisocks.c). Its address would not identify it, because the slab allocator
	 * reuses addresses at once. */
	connection = head->sk->sk_txhash;
	index = ((struct sock *)listener)->sk_socket->file->f_inode->i_ino % WATCHED_LISTENERS;
	at = bpf_map_lookup_elem(&queue_heads, &index);
	if (!at || !connection)
		return 0;
	entry = *(volatile __u64 *)at;
	if (entry >> 32 == connection)
		return (__s32)(coarse_ms() - (__u32)entry) >= STUCK_AFTER_MS;
	*(volatile __u64 *)at = connection << 32 | coarse_ms();
	return 0;
}

#endif
