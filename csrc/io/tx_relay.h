/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * Sends an AF_XDP socket's frames through a packet socket. Any thread may call xg_tx_relay_send().
 *
 * The kernel ignores the TX ring of a socket whose RX queue has no TX queue of the same number
 * (__xsk_generic_xmit()). A relay has its own TX and completion rings, and processes them as the
 * kernel would, so the code that writes and reaps the rings is the same for all queues.
 * A packet socket copies each frame once, as copy mode does, and shares no state with other queues.
 */
#ifndef XG_IO_TX_RELAY_H
#define XG_IO_TX_RELAY_H

#include <errno.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <xdp/xsk.h>

/* The most buffers in one system call. A packet has at most MAX_SKB_FRAGS + 1, which is 18. */
#define XG_RELAY_BURST 64

struct xg_tx_relay {
	struct xsk_ring_prod tx;
	struct xsk_ring_cons completion;
	/* `sent` is both the TX ring's consumer index and the completion ring's producer index. */
	__u32 submitted, sent, reaped;
	__u32 flags;
	int fd;
	char is_busy;
	__u8 *memory;
	struct xdp_desc entries[]; /* The completion ring's entries follow these. */
};

/* Returns a relay to free(), or NULL. `size` is a power of two, and at least the frames' number. */
static inline struct xg_tx_relay *xg_tx_relay_new(int fd, __u8 *memory, __u32 size)
{
	struct xg_tx_relay *relay =
		calloc(1, sizeof(*relay) + size * (sizeof(struct xdp_desc) + sizeof(__u64)));

	if (!relay)
		return NULL;
	relay->tx.size = relay->completion.size = size;
	relay->tx.mask = relay->completion.mask = size - 1;
	relay->tx.producer = &relay->submitted;
	relay->tx.consumer = relay->completion.producer = &relay->sent;
	relay->completion.consumer = &relay->reaped;
	relay->tx.ring = relay->entries;
	relay->completion.ring = relay->entries + size;
	relay->tx.flags = &relay->flags;
	relay->flags = XDP_RING_NEED_WAKEUP;
	relay->fd = fd;
	relay->memory = memory;
	return relay;
}

/* Sends the whole packets among the next `count` entries. Returns 0 or the errno of sendmmsg(). */
static inline int xg_tx_relay_burst(struct xg_tx_relay *relay, __u32 count)
{
	struct mmsghdr packets[XG_RELAY_BURST];
	struct iovec buffers[XG_RELAY_BURST];
	__u64 *completed = relay->completion.ring;
	__u32 sent = relay->sent, whole = 0;
	int taken;

	for (__u32 i = 0, first = 0; i < count && i < XG_RELAY_BURST; i++) {
		const struct xdp_desc *entry = &relay->entries[(sent + i) & relay->tx.mask];

		completed[(sent + i) & relay->tx.mask] = entry->addr;
		buffers[i] = (struct iovec){ relay->memory + entry->addr, entry->len };
		if (entry->options) /* The only option is XDP_PKT_CONTD. */
			continue;
		packets[whole++].msg_hdr =
			(struct msghdr){ .msg_iov = &buffers[first], .msg_iovlen = i + 1 - first };
		first = i + 1;
	}
	taken = sendmmsg(relay->fd, packets, whole, MSG_DONTWAIT);
	if (taken < 0 && errno != EMSGSIZE && errno != ENOBUFS)
		return errno;
	/* A packet that the device refuses is completed too, as it is in copy mode. */
	for (int i = 0; i < (taken < 0 ? 1 : taken); i++)
		sent += packets[i].msg_hdr.msg_iovlen;
	/* The release publishes the completion entries. */
	__atomic_store_n(&relay->sent, sent, __ATOMIC_RELEASE);
	return 0;
}

/* Sends the submitted entries. Returns 0 or an errno, like sendto() on an AF_XDP socket. */
static inline int xg_tx_relay_send(struct xg_tx_relay *relay)
{
	__u32 end;
	int code = 0;

	/* This lock is needed because a thread that closes the socket flushes it too. */
	if (__atomic_test_and_set(&relay->is_busy, __ATOMIC_ACQUIRE))
		return EBUSY;
	/* The acquire pairs with xsk_ring_prod__submit(). */
	end = __atomic_load_n(&relay->submitted, __ATOMIC_ACQUIRE);
	for (__u32 i = 0; i < relay->tx.size && !code && relay->sent != end; i++)
		code = xg_tx_relay_burst(relay, end - relay->sent);
	__atomic_clear(&relay->is_busy, __ATOMIC_RELEASE);
	return code;
}

#endif
