// SPDX-License-Identifier: BSD-2-Clause
/*
 * Receives, sends or echoes frames on one queue with libxdp, as the C baseline for Python.
 *
 * xsk_tasks.py does the same tasks in Python. This file is built as a library, so that the
 * same timing code measures both.
 */
#include <errno.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <linux/if_xdp.h>

#include "plain_loop.h"

#define FRAMES 4096u		/* The number of UMEM frames, the same as in XskSocket.open(). */
#define FRAME_BYTES 2048u
#define FRAME_LEN 60u
#define ITERATIONS_MAX 65536u	/* The iteration limit of one call, in case no packet arrives. */

enum task { RECEIVE, SEND, SEND_BACK };

struct forwarder *plain_open(const char *interface, int zero_copy);
void plain_close(struct forwarder *f);
int plain_fd(const struct forwarder *f);
uint32_t plain_move(struct forwarder *f, enum task task, uint32_t wanted);

struct forwarder *plain_open(const char *interface, int zero_copy)
{
	const struct xsk_socket_config config = {
		.rx_size = FRAMES,
		.tx_size = FRAMES,
		.libxdp_flags = XSK_LIBXDP_FLAGS__INHIBIT_PROG_LOAD,
		.bind_flags = (zero_copy ? XDP_ZEROCOPY : XDP_COPY) | XDP_USE_NEED_WAKEUP,
	};
	const struct xsk_umem_config umem_config = {
		.fill_size = FRAMES,
		.comp_size = FRAMES,
		.frame_size = FRAME_BYTES,
	};
	size_t bytes = (size_t)FRAMES * FRAME_BYTES;
	struct forwarder *f = calloc(1, sizeof(*f));
	uint32_t index = 0;

	if (!f)
		return NULL;
	f->memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	if (f->memory == MAP_FAILED)
		goto failed;
	errno = -xsk_umem__create(&f->umem, f->memory, bytes, &f->fill, &f->completion,
				  &umem_config);
	if (errno)
		goto failed;
	errno = -xsk_socket__create(&f->socket, interface, 0, f->umem, &f->rx, &f->tx, &config);
	if (errno)
		goto failed;
	xsk_ring_prod__reserve(&f->fill, FRAMES / 2, &index);
	for (uint32_t i = 0; i < FRAMES / 2; i++)
		*xsk_ring_prod__fill_addr(&f->fill, index + i) = (uint64_t)i * FRAME_BYTES;
	xsk_ring_prod__submit(&f->fill, FRAMES / 2);
	return f;
failed:
	plain_close(f);
	return NULL;
}

void plain_close(struct forwarder *f)
{
	int code = errno;

	if (f->socket)
		xsk_socket__delete(f->socket);
	if (f->umem)
		xsk_umem__delete(f->umem);
	free(f);
	errno = code;
}

int plain_fd(const struct forwarder *f)
{
	return xsk_socket__fd(f->socket);
}

static uint32_t receive(struct forwarder *f)
{
	uint32_t from, to, count = xsk_ring_cons__peek(&f->rx, BURST, &from);

	if (count == 0) {
		wake_rx(f);
		return 0;
	}
	while (xsk_ring_prod__reserve(&f->fill, count, &to) != count)
		wake_rx(f);
	for (uint32_t i = 0; i < count; i++)
		*xsk_ring_prod__fill_addr(&f->fill, to + i) =
			xsk_ring_cons__rx_desc(&f->rx, from + i)->addr;
	xsk_ring_prod__submit(&f->fill, count);
	xsk_ring_cons__release(&f->rx, count);
	return count;
}

/* Sends one burst. It cycles through the frames in the upper half of the UMEM, unmodified. */
static uint32_t send_burst(struct forwarder *f)
{
	uint32_t from, to, count;

	count = xsk_ring_cons__peek(&f->completion, FRAMES, &from);
	xsk_ring_cons__release(&f->completion, count);
	f->outstanding -= count;
	if (f->outstanding + BURST > FRAMES / 2 ||
	    xsk_ring_prod__reserve(&f->tx, BURST, &to) != BURST) {
		wake_tx(f);
		return 0;
	}
	for (uint32_t i = 0; i < BURST; i++)
		*xsk_ring_prod__tx_desc(&f->tx, to + i) = (struct xdp_desc){
			.addr = (FRAMES / 2 + (to + i) % (FRAMES / 2)) * (uint64_t)FRAME_BYTES,
			.len = FRAME_LEN,
		};
	xsk_ring_prod__submit(&f->tx, BURST);
	f->outstanding += BURST;
	wake_tx(f);
	return BURST;
}

uint32_t plain_move(struct forwarder *f, enum task task, uint32_t wanted)
{
	uint32_t moved = 0;

	for (uint32_t iteration = 0; iteration < ITERATIONS_MAX && moved < wanted; iteration++)
		moved += task == RECEIVE ? receive(f) : task == SEND ? send_burst(f) :
								      plain_turn(f);
	return moved;
}
