#!/bin/sh
# SPDX-License-Identifier: BSD-2-Clause
# Configures a new installation as an operator would, before pyxdp-gossip is installed. All servers
# boot the same disk; the host name on the kernel's command line selects the address.
set -eu
cd /root/files

install -D -m 600 ../key /root/.ssh/id_ed25519
install -m 600 ../key.pub /root/.ssh/authorized_keys
printf 'StrictHostKeyChecking no\nLogLevel ERROR\n' > /root/.ssh/config
echo '/dev/vda / ext4 defaults 0 0' > /etc/fstab
rm -f /etc/hostname /etc/resolv.conf /etc/apt/sources.list
printf '127.0.0.1 localhost\n' > /etc/hosts

# The uplink of host2 is VLAN 100 on a bond of its two NICs. The bond is active-backup, because the
# test's bridge has no LACP.
cat > /etc/systemd/network/bond0.netdev <<END
[Match]
Host=host2

[NetDev]
Name=bond0
Kind=bond
MTUBytes=1500

[Bond]
Mode=active-backup
MIIMonitorSec=1
END
cat > /etc/systemd/network/bond0.100.netdev <<END
[Match]
Host=host2

[NetDev]
Name=bond0.100
Kind=vlan

[VLAN]
Id=100
END
cat > /etc/systemd/network/bond0.network <<END
[Match]
Name=bond0

[Network]
VLAN=bond0.100
LinkLocalAddressing=no
END
cat > /etc/systemd/network/bond0-ports.network <<END
[Match]
Host=host2
Driver=virtio_net

[Network]
Bond=bond0
END

for host in 1 2 3; do
	uplink=Driver=virtio_net
	[ $host != 2 ] || uplink=Name=bond0.100
	echo "10.8.0.1$host host$host" >> /etc/hosts
	cat > /etc/systemd/network/host$host.network <<END
[Match]
Host=host$host
$uplink

[Link]
MTUBytes=1500

[Network]
Address=10.8.0.1$host/24
Address=fd08::1$host/64
Gateway=10.8.0.1
Gateway=fd08::1
IPv6AcceptRA=no

# A bogon filter has such routes.
[Route]
Destination=192.0.2.0/24
Type=blackhole
END
done
cat > /etc/systemd/network/lo.network <<END
[Match]
Name=lo

[Network]
KeepConfiguration=static
Address=198.51.100.1/32
Address=2001:db8:100::1/128
END

install -m 644 nginx.conf /etc/nginx/sites-available/default
systemctl enable systemd-networkd
# An emulated machine has no processor time to spare for these.
systemctl mask getty.target timers.target e2scrub_reap.service
