# How compose files run etcd. The test adds only the image, and how often to check health. A service without a health
# check gets `etcdctl endpoint health`. `x-etcdctl` and `x-endpoint` say how a client connects.
#
# The first ten are rebuilt from the files of public projects, with other names and numbers. Where the original has no
# volume, and so keeps no data with etcd either, one is added.
milvus: # flags with one dash, and a bind mount that Docker creates for root
  etcd:
    command: etcd -listen-client-urls http://0.0.0.0:2379 -advertise-client-urls=http://etcd:2379 --data-dir /etcd
    environment: {ETCD_AUTO_COMPACTION_MODE: revision, ETCD_AUTO_COMPACTION_RETENTION: 500, ETCD_QUOTA_BACKEND_BYTES: 4000000000}
    volumes: [./store:/etcd]
    healthcheck: {test: [CMD, curl, -f, "http://localhost:2379/health"]}

apisix: # Bitnami's variables, and a flag that only etcd 3.5 has
  etcd:
    environment:
      ALLOW_NONE_AUTHENTICATION: "yes"
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd:2379
      ETCD_ENABLE_V2: "true"
    volumes: [data-a:/bitnami/etcd]

apisix-tests: # client certificates on another port; volume and health check added
  etcd:
    environment:
      ALLOW_NONE_AUTHENTICATION: "yes"
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:12379
      ETCD_ADVERTISE_CLIENT_URLS: https://0.0.0.0:12379
      ETCD_CLIENT_CERT_AUTH: "true"
      ETCD_CERT_FILE: /certs/cert.pem
      ETCD_KEY_FILE: /certs/key.pem
      ETCD_TRUSTED_CA_FILE: /certs/cert.pem
    volumes: [data-a:/bitnami/etcd, ".:/certs"]
    healthcheck: {test: /opt/bitnami/scripts/etcd/healthcheck.sh}
    x-endpoint: etcd:12379
    x-etcdctl: --cacert /certs/cert.pem --cert /certs/cert.pem --key /certs/key.pem

patroni: # names neither a data directory nor a URL for clients; volumes added
  etcd: &patroni
    command: etcd --name a --initial-advertise-peer-urls http://etcd:2380
    environment: &three
      ETCD_INITIAL_CLUSTER: a=http://etcd:2380,b=http://b:2380,c=http://c:2380
      ETCD_INITIAL_CLUSTER_STATE: new
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_UNSUPPORTED_ARCH: arm64
    volumes: [data-a:/var/lib/etcd]
    healthcheck: {test: etcdctl endpoint health --cluster}
  b: {<<: *patroni, command: "etcd --name b --initial-advertise-peer-urls http://b:2380", volumes: [data-b:/var/lib/etcd]}
  c: {<<: *patroni, command: "etcd --name c --initial-advertise-peer-urls http://c:2380", volumes: [data-c:/var/lib/etcd]}

flagflow: # only a password
  etcd:
    environment: [ETCD_ROOT_PASSWORD=s3cret]
    volumes: [data-a:/etcd-data]
    healthcheck: {test: [CMD, etcdctl, "--user=root:s3cret", endpoint, health]}
    x-etcdctl: --user root:s3cret

bitnami: # its example of a cluster; volumes added
  etcd:
    environment: &open
      ALLOW_NONE_AUTHENTICATION: "yes"
      ETCD_NAME: a
      ETCD_INITIAL_CLUSTER: a=http://etcd:2380,b=http://b:2380,c=http://c:2380
      ETCD_INITIAL_CLUSTER_STATE: new
      ETCD_INITIAL_CLUSTER_TOKEN: three
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd:2380
    volumes: [data-a:/bitnami/etcd]
  b:
    environment: {<<: *open, ETCD_NAME: b, ETCD_ADVERTISE_CLIENT_URLS: "http://b:2379", ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://b:2380"}
    volumes: [data-b:/bitnami/etcd]
  c:
    environment: {<<: *open, ETCD_NAME: c, ETCD_ADVERTISE_CLIENT_URLS: "http://c:2379", ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://c:2380"}
    volumes: [data-c:/bitnami/etcd]

dynamo: # only the variable that Bitnami's image demands; volume added
  etcd:
    environment: [ALLOW_NONE_AUTHENTICATION=yes]
    volumes: [data-a:/bitnami/etcd]

coze-studio: # calls Bitnami's scripts itself, and mounts a file under a name that they don't read
  etcd:
    user: root
    command:
      - bash
      - -c
      - cd /opt/bitnami/scripts/etcd && ./setup.sh && chmod g+s /bitnami/etcd && exec ./entrypoint.sh ./run.sh
    environment: {ALLOW_NONE_AUTHENTICATION: "yes", ETCD_AUTO_COMPACTION_MODE: revision, ETCD_AUTO_COMPACTION_RETENTION: 500}
    volumes: [./store:/bitnami/etcd, "./etcd.yml:/opt/bitnami/etcd/conf/etcd.conf.yml:ro"]

openim: # advertises 0.0.0.0, to peers too
  etcd:
    environment:
      ETCD_NAME: a
      ETCD_DATA_DIR: /etcd-data
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://0.0.0.0:2380
      ETCD_INITIAL_CLUSTER: a=http://0.0.0.0:2380
      ETCD_INITIAL_CLUSTER_TOKEN: one
    volumes: [./store:/etcd-data]

greptimedb: # an entry point of its own, certificates for clients and peers, and etcdctl's settings both as variables and flags
  etcd:
    entrypoint: /usr/local/bin/etcd
    command: >-
      --name=a --data-dir=/var/lib/etcd --heartbeat-interval=300 --election-timeout=1500
      --listen-client-urls=https://0.0.0.0:2378 --advertise-client-urls=https://etcd:2378
      --listen-peer-urls=https://0.0.0.0:2381 --initial-advertise-peer-urls=https://etcd:2381 --initial-cluster=a=https://etcd:2381
      --client-cert-auth --cert-file=/certs/cert.pem --key-file=/certs/key.pem --trusted-ca-file=/certs/cert.pem
      --peer-client-cert-auth --peer-cert-file=/certs/cert.pem --peer-key-file=/certs/key.pem --peer-trusted-ca-file=/certs/cert.pem
    environment: {ETCDCTL_API: 3, ETCDCTL_CACERT: /certs/cert.pem, ETCDCTL_CERT: /certs/cert.pem, ETCDCTL_KEY: /certs/key.pem}
    volumes: [./store:/var/lib/etcd, ".:/certs:ro"]
    healthcheck:
      test: etcdctl --endpoints=https://etcd:2378 --cacert=/certs/cert.pem --cert=/certs/cert.pem --key=/certs/key.pem endpoint health
    x-endpoint: https://etcd:2378

# The others are our own, for what those ten leave out.
bitnami-cluster-with-password:
  etcd: &protected
    environment: &password {<<: *three, ETCD_ROOT_PASSWORD: s3cret, ETCD_NAME: a, ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd:2380"}
    volumes: [./a:/bitnami/etcd]
    healthcheck: {test: [CMD, /opt/bitnami/scripts/etcd/healthcheck.sh]}
    x-etcdctl: --user root:s3cret
  b:
    <<: *protected
    environment: {<<: *password, ETCD_NAME: b, ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://b:2380"}
    volumes: [./b:/bitnami/etcd]
  c:
    <<: *protected
    environment: {<<: *password, ETCD_NAME: c, ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://c:2380"}
    volumes: [./c:/bitnami/etcd]

bitnami-paths-and-user:
  etcd:
    user: "1001"
    command: /opt/bitnami/etcd/bin/etcd --data-dir /bitnami/etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd:2379
    volumes: [data-a:/bitnami/etcd]
    healthcheck: {test: [CMD, /opt/bitnami/etcd/bin/etcdctl, member, list]}

bitnami-tls:
  etcd:
    environment:
      ALLOW_NONE_AUTHENTICATION: "no"
      ETCD_ROOT_PASSWORD: s3cret
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: https://etcd:2379
      ETCD_CERT_FILE: /certs/cert.pem
      ETCD_KEY_FILE: /certs/key.pem
      ETCD_TRUSTED_CA_FILE: /certs/cert.pem
    volumes: [data-a:/bitnami/etcd/data, ".:/certs:ro"]
    healthcheck: {test: /opt/bitnami/scripts/etcd/healthcheck.sh}
    x-etcdctl: --user root:s3cret --cacert /certs/cert.pem --cert /certs/cert.pem --key /certs/key.pem

own-entry-point: # with the default data directory of etcd's older images
  etcd:
    entrypoint: /usr/local/bin/etcd
    command: --listen-client-urls=http://0.0.0.0:2379,http://0.0.0.0:4001 --advertise-client-urls=http://0.0.0.0:2379
    volumes: [data-a:/default.etcd]
    healthcheck: {test: "wget -qO- http://localhost:4001/health | grep true"}

shell-and-configuration-file:
  etcd:
    command: [sh, -c, exec etcd --config-file /etc/etcd/etcd.yml]
    read_only: true
    cap_drop: [ALL]
    volumes: [data-a:/var/lib/etcd, "./etcd.yml:/etc/etcd/etcd.yml:ro"]
