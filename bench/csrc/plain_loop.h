/* SPDX-License-Identifier: BSD-2-Clause */
/*
 * A minimal AF_XDP loop that swaps the MAC addresses and sends every frame back.
 *
 * It works like the kernel's xdpsock sample with -l: it uses need_wakeup and bursts of 64, and
 * transmits each frame from the buffer in which the frame was received.
 */
#ifndef PLAIN_LOOP_H
#define PLAIN_LOOP_H

#include <stdint.h>
#include <string.h>
#include <sys/socket.h>
#include <xdp/xsk.h>

#define BURST 64u
#define OUTER_LEN 58u	/* Ethernet, IPv4, UDP and GUE. */
#define ADDED_LEN (OUTER_LEN - 14u)

struct forwarder {
	struct xsk_umem *umem;
	struct xsk_socket *socket;
	struct xsk_ring_prod fill;
	struct xsk_ring_cons completion;
	struct xsk_ring_cons rx;
	struct xsk_ring_prod tx;
	void *memory;
	/* If set, these OUTER_LEN bytes replace each frame's Ethernet header. */
	const void *headers;
	uint32_t outstanding;	/* The number of frames submitted to TX and not yet completed. */
};

/* A failed wake-up is ignored: the kernel is busy, and the next iteration tries again. */
static void wake_tx(const struct forwarder *f)
{
	if (xsk_ring_prod__needs_wakeup(&f->tx))
		sendto(xsk_socket__fd(f->socket), NULL, 0, MSG_DONTWAIT, NULL, 0);
}

static void wake_rx(const struct forwarder *f)
{
	if (xsk_ring_prod__needs_wakeup(&f->fill))
		recvfrom(xsk_socket__fd(f->socket), NULL, 0, MSG_DONTWAIT, NULL, NULL);
}

/* Returns completed frames to the fill ring, which is large enough for all frames. */
static void complete(struct forwarder *f)
{
	uint32_t from, to, count;

	if (f->outstanding == 0)
		return;
	wake_tx(f);
	count = xsk_ring_cons__peek(&f->completion, BURST, &from);
	if (count == 0)
		return;
	while (xsk_ring_prod__reserve(&f->fill, count, &to) != count)
		wake_rx(f);
	for (uint32_t i = 0; i < count; i++)
		*xsk_ring_prod__fill_addr(&f->fill, to + i) =
			*xsk_ring_cons__comp_addr(&f->completion, from + i);
	xsk_ring_prod__submit(&f->fill, count);
	xsk_ring_cons__release(&f->completion, count);
	f->outstanding -= count;
}

static void swap_macs(uint8_t *frame)
{
	uint8_t source[6];

	memcpy(source, frame + 6, 6);
	memcpy(frame + 6, frame, 6);
	memcpy(frame, source, 6);
}

/* Runs one iteration, and returns the number of frames that it sent back. The function is never
 * inlined, so that bench/table/instructions.py can count its instructions by its name. */
static __attribute__((noipa)) uint32_t plain_turn(struct forwarder *f)
{
	uint32_t from, to, count;

	complete(f);
	count = xsk_ring_cons__peek(&f->rx, BURST, &from);
	if (count == 0) {
		wake_rx(f);
		return 0;
	}
	while (xsk_ring_prod__reserve(&f->tx, count, &to) != count)
		complete(f);
	for (uint32_t i = 0; i < count; i++) {
		struct xdp_desc frame = *xsk_ring_cons__rx_desc(&f->rx, from + i);

		if (f->headers) {
			frame.addr -= ADDED_LEN;
			frame.len += ADDED_LEN;
			memcpy(xsk_umem__get_data(f->memory, frame.addr), f->headers, OUTER_LEN);
		} else {
			swap_macs(xsk_umem__get_data(f->memory, frame.addr));
		}
		*xsk_ring_prod__tx_desc(&f->tx, to + i) = frame;
	}
	xsk_ring_prod__submit(&f->tx, count);
	xsk_ring_cons__release(&f->rx, count);
	f->outstanding += count;
	return count;
}

#endif
