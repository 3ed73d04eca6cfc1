# Accepts connections that nftables or iptables redirect to port 15002. Unmatched traffic goes to its original destination.
listen: { transparent: "127.0.0.1:15002" }
services:
  web: { hosts: ["web.local"], endpoints: ["127.0.0.1:9000"], cache: { enabled: true } }
