#!/bin/sh
# SPDX-License-Identifier: BSD-2-Clause
# Prints the command that runs a program as root, or fails if the user may not use sudo. If its
# policy allows that, the command keeps the user's proxy for downloads.
proxies=http_proxy,https_proxy,no_proxy,HTTP_PROXY,HTTPS_PROXY,NO_PROXY
sudo true 2> /dev/null || exit 1
sudo --preserve-env=$proxies true 2> /dev/null && echo "sudo --preserve-env=$proxies" || echo sudo
