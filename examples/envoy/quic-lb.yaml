# SPDX-License-Identifier: BSD-2-Clause
#
# Add this to Envoy's configuration, so that its QUIC connection ids name their host (QUIC-LB).
# docs/guide/quic.md has the matching lines of pop.toml.
#
# Each host has its own `server_id`: its `[host] id` as two octets, in base64. The key is the same
# on all hosts, and `aes-128` is the only supported cipher.

static_resources:
  secrets:
  - name: quic_lb
    generic_secret:
      secrets:
        encryption_key: { filename: /etc/envoy/quic.bin }    # xxd -r -p quic.key quic.bin
        configuration_version: { inline_bytes: "AA==" }      # `config_id` 0
  listeners:
  - name: http3
    udp_listener_config:
      quic_options:
        connection_id_generator_config:
          name: envoy.quic.connection_id_generator.quic_lb
          typed_config:
            "@type":
              type.googleapis.com/envoy.extensions.quic.connection_id_generator.quic_lb.v3.Config
            server_id: { inline_bytes: "AAE=" }              # host 1
            expected_server_id_length: 2
            nonce_length_bytes: 14
            encryption_parameters: { name: quic_lb }
