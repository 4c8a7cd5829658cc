// SPDX-License-Identifier: BSD-2-Clause
/*
 * Relays standard input and output over one TCP connection of lwIP, the TCP/IP stack of many
 * embedded devices. The packets pass through a tun device.
 *
 *   lwip_relay DEVICE ADDRESS PORT VIP VIP_PORT
 *
 * The exit status is 0 if the server closed the connection, and EXIT_RESET if it was reset.
 */
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include <lwip/api.h>
#include <lwip/tcpip.h>

#define MTU 1500
#define EXIT_RESET 3	/* This must match lwip.py. */

static int tun;
static struct netif interface;
static struct netconn *connection;

static err_t transmit(struct netif *netif, struct pbuf *packet, const ip4_addr_t *next_hop)
{
	char bytes[MTU];

	(void)netif, (void)next_hop;
	return write(tun, bytes, pbuf_copy_partial(packet, bytes, MTU, 0)) < 0 ? ERR_IF : ERR_OK;
}

static err_t init_interface(struct netif *netif)
{
	netif->mtu = MTU;
	netif->output = transmit;
	netif->flags |= NETIF_FLAG_LINK_UP;
	return ERR_OK;
}

static void *receive_packets(void *unused)
{
	char bytes[MTU];
	ssize_t len;

	while ((len = read(tun, bytes, MTU)) > 0) {
		struct pbuf *packet = pbuf_alloc(PBUF_RAW, (u16_t)len, PBUF_RAM);

		if (!packet)
			continue;
		if (pbuf_take(packet, bytes, (u16_t)len) || tcpip_input(packet, &interface))
			pbuf_free(packet);
	}
	return unused;
}

static void *relay_input(void *unused)
{
	char bytes[MTU];
	ssize_t len;

	while ((len = read(STDIN_FILENO, bytes, MTU)) > 0)
		netconn_write(connection, bytes, (size_t)len, NETCONN_COPY);
	return unused;
}

static err_t relay_output(void)
{
	struct pbuf *data;
	err_t error;

	while (!(error = netconn_recv_tcp_pbuf(connection, &data))) {
		for (struct pbuf *part = data; part; part = part->next)
			if (write(STDOUT_FILENO, part->payload, part->len) < 0)
				exit(EXIT_FAILURE);
		pbuf_free(data);
	}
	return error;
}

int main(int argc, char **argv)
{
	struct ifreq device = { .ifr_flags = IFF_TUN | IFF_NO_PI };
	ip_addr_t address, vip;
	pthread_t thread;

	if (argc != 6 || !ipaddr_aton(argv[2], &address) || !ipaddr_aton(argv[4], &vip))
		return EXIT_FAILURE;
	strncpy(device.ifr_name, argv[1], IFNAMSIZ - 1);
	tun = open("/dev/net/tun", O_RDWR);
	if (ioctl(tun, TUNSETIFF, &device))
		return EXIT_FAILURE;
	tcpip_init(NULL, NULL);
	LOCK_TCPIP_CORE();
	netif_add(&interface, ip_2_ip4(&address), NULL, NULL, NULL, init_interface, tcpip_input);
	netif_set_default(&interface);
	netif_set_up(&interface);
	UNLOCK_TCPIP_CORE();
	pthread_create(&thread, NULL, receive_packets, NULL);
	connection = netconn_new(NETCONN_TCP);
	if (netconn_bind(connection, &address, (u16_t)atoi(argv[3])) ||
	    netconn_connect(connection, &vip, (u16_t)atoi(argv[5])))
		return EXIT_FAILURE;
	pthread_create(&thread, NULL, relay_input, NULL);
	return relay_output() == ERR_RST ? EXIT_RESET : EXIT_SUCCESS;
}
