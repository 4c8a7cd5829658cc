apiVersion: v2
name: pyxdp-gossip
description: Keeps connections to LoadBalancer Services alive when an ECMP router changes its next hops
version: 0.8.0
appVersion: 0.8.0
# Admission policies, and the node's name in a pod's token, need this version.
kubeVersion: ">=1.30.0-0"
