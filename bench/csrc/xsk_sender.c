// SPDX-License-Identifier: BSD-2-Clause
/*
 * Sends the frames of `bench_send` through an AF_XDP socket in copy mode.
 *
 * This is the fallback for kernels that refuse BPF_PROG_TEST_RUN with live frames. The file is
 * built as a library. The calling thread's network namespace and CPU are used for sending.
 */
#include <errno.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <linux/if_link.h>
#include <linux/if_xdp.h>
#include <net/if.h>
#include <xdp/xsk.h>

#include "sending.h"

#define BATCH 32u		/* The number of frames that the kernel sends per system call. */
#define CHUNK XSK_UMEM__DEFAULT_FRAME_SIZE
/* The size of the completion ring. A frame completes only when the receiver has consumed it, and a
 * veth queues up to 256 frames, so the ring must hold many batches. */
#define RING 2048u

struct sender {
	struct xsk_umem *umem;
	struct xsk_socket *socket;
	struct xsk_ring_prod fill;	/* Unused, but every UMEM needs a fill ring. */
	struct xsk_ring_cons completion;
	struct xsk_ring_prod tx;
	char *memory;
};

int xsk_sender_run(struct sending *s, __u32 queue);

static int open_socket(struct sender *sender, const char *interface, __u32 queue)
{
	const struct xsk_umem_config umem_config = {
		.fill_size = BATCH,
		.comp_size = RING,
		.frame_size = CHUNK,
	};
	const struct xsk_socket_config config = {
		.tx_size = BATCH,
		.libxdp_flags = XSK_LIBXDP_FLAGS__INHIBIT_PROG_LOAD,
		.bind_flags = XDP_COPY,
	};
	int rc = xsk_umem__create(&sender->umem, sender->memory, BATCH * CHUNK, &sender->fill,
				  &sender->completion, &umem_config);

	if (rc)
		return rc;
	return xsk_socket__create(&sender->socket, interface, queue, sender->umem, NULL,
				  &sender->tx, &config);
}

static __u32 unsent(struct sender *sender)
{
	return BATCH - xsk_prod_nb_free(&sender->tx, BATCH);
}

/* Returns whether a retry may succeed: the receiver or the socket was full, or a signal arrived. */
static int is_transient(int code)
{
	return code == EAGAIN || code == EBUSY || code == ENOBUFS || code == EINTR;
}

/* Sends one batch. Every batch uses the same chunks, because in copy mode a chunk is free as soon
 * as the kernel has consumed its descriptor. */
static int send_batch(struct sender *sender, struct sending *s)
{
	__u32 at, done;

	if (xsk_ring_prod__reserve(&sender->tx, BATCH, &at) != BATCH)
		return -ENOSPC;
	for (__u32 i = 0; i < BATCH; i++) {
		next_frame(s, sender->memory + i * CHUNK, s->frame_len);
		*xsk_ring_prod__tx_desc(&sender->tx, at + i) =
			(struct xdp_desc){ .addr = i * CHUNK, .len = s->frame_len };
	}
	xsk_ring_prod__submit(&sender->tx, BATCH);
	while (unsent(sender) && !__atomic_load_n(&s->stopping, __ATOMIC_RELAXED)) {
		if (sendto(xsk_socket__fd(sender->socket), NULL, 0, MSG_DONTWAIT, NULL, 0) < 0 &&
		    !is_transient(errno))
			return -errno;
		done = xsk_ring_cons__peek(&sender->completion, RING, &at);
		xsk_ring_cons__release(&sender->completion, done);
	}
	return 0;
}

/* Sends on this TX queue until `stopping` is set. Returns 0 or -errno. */
int xsk_sender_run(struct sending *s, __u32 queue)
{
	char interface[IF_NAMESIZE];
	struct sender sender = { 0 };
	int rc;

	if (!if_indextoname(s->ifindex, interface))
		return -errno;
	sender.memory = aligned_alloc(CHUNK, BATCH * CHUNK);
	if (!sender.memory)
		return -ENOMEM;
	rc = open_socket(&sender, interface, queue);
	while (!rc && !__atomic_load_n(&s->stopping, __ATOMIC_RELAXED))
		rc = send_batch(&sender, s);
	if (sender.socket) {
		s->sent -= unsent(&sender);
		xsk_socket__delete(sender.socket);
	}
	if (sender.umem)
		xsk_umem__delete(sender.umem);
	free(sender.memory);
	return rc;
}
