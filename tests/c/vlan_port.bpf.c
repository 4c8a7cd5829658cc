// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0-only
/*
 * Makes a bridge's port carry only tagged frames, as a switch's trunk port does. These tc filters
 * also work in a kernel without CONFIG_VLAN_8021Q.
 */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define VLAN_ID 100	/* tests/servers/files/set-up.sh */
#define VLAN_ID_MASK 0xfff

/* Admits a frame only if it has exactly one tag, and removes that tag. */
SEC("ingress")
int untag(struct __sk_buff *skb)
{
	if (!skb->vlan_present || (skb->vlan_tci & VLAN_ID_MASK) != VLAN_ID)
		return TC_ACT_SHOT;
	return bpf_skb_vlan_pop(skb) || skb->vlan_present ? TC_ACT_SHOT : TC_ACT_OK;
}

SEC("egress")
int tag(struct __sk_buff *skb)
{
	return bpf_skb_vlan_push(skb, bpf_htons(ETH_P_8021Q), VLAN_ID) ? TC_ACT_SHOT : TC_ACT_OK;
}

char _license[] SEC("license") = "Dual BSD/GPL";
