# Three members on one machine, for trying kvcluster and for developing against it: docker compose up
# They have no TLS and no passwords, so their ports are published on 127.0.0.1 only.
name: kvcluster

x-member: &member
  image: localhost/kvcluster-node:compose
  pull_policy: never
  environment:
    ETCD_DATA_DIR: /var/lib/kvnode/data
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_INITIAL_CLUSTER: kv1=http://kv1:2380,kv2=http://kv2:2380,kv3=http://kv3:2380
  healthcheck:
    test: [CMD, kvctl, endpoint, health]
    interval: 10s
    timeout: 10s
    start_period: 60s
  restart: unless-stopped

services:
  kv1:
    <<: *member
    # The others use this image too.
    build: {context: ., target: node}
    pull_policy: build
    command: --name kv1 --advertise-client-urls http://kv1:2379 --initial-advertise-peer-urls http://kv1:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["kv1:/var/lib/kvnode"]
  kv2:
    <<: *member
    command: --name kv2 --advertise-client-urls http://kv2:2379 --initial-advertise-peer-urls http://kv2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["kv2:/var/lib/kvnode"]
  kv3:
    <<: *member
    command: --name kv3 --advertise-client-urls http://kv3:2379 --initial-advertise-peer-urls http://kv3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["kv3:/var/lib/kvnode"]

volumes:
  kv1:
  kv2:
  kv3:
