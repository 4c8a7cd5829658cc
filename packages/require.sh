#!/bin/sh
# SPDX-License-Identifier: BSD-2-Clause
# require.sh PACKAGE...: installs the missing ones of these Debian packages. Without apt, it looks
# for their tools instead, and fails with the names of the packages to install.
set -eu
PATH=$PATH:/usr/sbin:/sbin
python=${PYTHON:-python3}

has() { command -v "$1" > /dev/null; }
has_header() { echo "#include <$1>" | cc -E -; }

# Succeeds if a package's tool is there, and sets `name` to the package's name on Fedora.
has_tool_of() {
	name=$1
	case $1 in
	libbpf-dev) name=libbpf-devel; has_header bpf/libbpf.h ;;
	libxdp-dev) name=libxdp-devel; has_header xdp/xsk.h ;;
	libelf-dev) name=elfutils-libelf-devel; has_header libelf.h ;;
	libpcap-dev) name=libpcap-devel; has_header pcap.h ;;
	liblwip-dev) ;; # Few distributions have it, so the tests that need it report it.
	libnginx-mod-stream) name=nginx-mod-stream; nginx -V 2>&1 | grep -e --with-stream ;;
	libdpdk-dev | dpdk-dev) name=dpdk-devel; pkg-config libdpdk ;;
	libcuckoo-dev) name=libcuckoo-devel; [ -d /usr/include/libcuckoo ] ;;
	linux-libc-dev) name=kernel-headers; has_header linux/bpf.h ;;
	libclang-rt-dev) name=compiler-rt
		echo 'int main(void) {}' | clang -fsanitize=thread -x c -o /dev/null - ;;
	python3-dev) name=python3-devel
		include=$($python -c 'import sysconfig; print(sysconfig.get_path("include"))')
		[ -e "$include/Python.h" ] ;;
	python3-venv) name=python3; $python -c 'import ensurepip' ;;
	bind9-dnsutils) name=bind-utils; has dig ;;
	bird2) name=bird; has bird ;;
	bsdextrautils) name=util-linux; has hexdump ;;
	conntrackd) name=conntrack-tools; has conntrackd ;;
	iproute2) name="iproute iproute-tc"; has ip && has tc ;;
	nftables) has nft ;;
	nghttp2-client) name=nghttp2; has h2load ;;
	nginx-light) name=nginx; has nginx ;;
	procps) name=procps-ng; has sysctl ;;
	prometheus) has promtool ;;
	systemd) has systemd-analyze ;;
	tshark) name=wireshark-cli; has tshark ;;
	util-linux) has nsenter && has setpriv ;;
	*) has "$1" ;;
	esac
}

# Succeeds if dpkg has a package, and sets `name` to its name on this system.
is_installed() {
	name=$1
	if [ "$1" = bpftool ] && grep -q '^ID.*ubuntu' /etc/os-release; then
		name=linux-tools-generic
	fi
	dpkg-query -W -f='${Status}' "$name" | grep -q 'ok installed'
}

has apt-get && has dpkg-query && check=is_installed || check=has_tool_of
missing=
for package; do
	$check "$package" > /dev/null 2>&1 || missing="$missing $name"
done
[ -n "$missing" ] || exit 0

if [ $check = has_tool_of ]; then
	echo "install these packages (Fedora's names), and run make again:$missing" >&2
	exit 2
fi
sudo=
if [ "$(id -u)" != 0 ] && ! sudo=$(. "${0%/*}/sudo.sh"); then
	echo "run this as root, and then make again: apt-get install$missing" >&2
	exit 2
fi
echo "installing packages without starting their services:$missing"
output=$($sudo sh "$(dirname "$0")/install.sh" $missing) || { echo "$output" >&2; exit 2; }
