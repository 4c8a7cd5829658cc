#!/usr/bin/env bash
# SPDX-License-Identifier: BSD-2-Clause
# enter.sh TREE COMMAND...: runs a command with TREE as its root directory, and with /proc, /sys,
# /dev and /run mounted as on a booted machine. The caller must create new mount and PID namespaces,
# and also a cgroup namespace if the command is an init system.
set -euo pipefail
tree=$1
shift

mount --make-rprivate /
mount --bind "$tree" "$tree"
cd "$tree"
mkdir -p proc sys dev run tmp
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t bpf bpf sys/fs/bpf
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do
	touch "dev/$device"
	mount --bind "/dev/$device" "dev/$device"
done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
ln -s fd/2 dev/stderr

mkdir -p .before
pivot_root . .before
umount -l /.before
exec "$@"
