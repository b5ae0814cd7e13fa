# The benchmarks. `make bench NAME=rows` runs bench-rows.
TLS ?= also
ROUNDS ?= 5
MEMBERS ?= 3

bench-kubernetes: bench-tools ## measure etcd and kvcluster under the traffic of Kubernetes API servers; ROUNDS=3, PODS=20000, POD_BYTES=10000, MIX=1.38 or 1.37, FORMER=checkout to measure too
	$(BIN)/python tests/tools/bench/control_plane.py $(if $(filter file,$(origin ROUNDS)),,--rounds $(ROUNDS)) \
	  $(if $(PODS),--pods $(PODS)) $(if $(POD_BYTES),--pod-bytes $(POD_BYTES)) $(if $(MIX),--mix $(MIX)) \
	  $(if $(FORMER),--checkout $(FORMER))

bench-surroundings: bench-tools ## measure etcd and kvcluster with a cold page cache, a filled quota and a reconnect storm; ONLY='cold storm', ROUNDS=3; needs root
	$(BIN)/python tests/tools/bench/surroundings.py $(if $(filter file,$(origin ROUNDS)),,--rounds $(ROUNDS)) $(ONLY)

bench-networks: bench-tools ## compare with etcd between zones and regions, with loss and full links; ONLY='loss bursts', ROUNDS=3, SHARE=0.5 shortens it, FORMER='commits or checkouts'; needs root
	@tests/tools/need $@ iptables ip tc ping vde_switch wirefilter
	$(BIN)/python tests/tools/bench/networks.py $(if $(filter file,$(origin ROUNDS)),,--rounds $(ROUNDS)) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SHARE),--share $(SHARE)) --others etcd $(FORMER)

bench-replay: compiled ## apply the same log entries in this checkout and another, and compare CPU time and results; FORMER=checkout
	$(BIN)/python tests/tools/bench/replay.py $(if $(FORMER),--checkout $(FORMER))

bench-twins: compiled ## compare the CPU time of two checkouts as Raft followers in one cluster, and profile the leader by stage; FORMER=checkout; needs Go and perf
	@tests/tools/need $@ go perf
	$(BIN)/python tests/tools/bench/twins.py --stages $(if $(FORMER),--checkout $(FORMER))

bench-rows: bench-tools ## run etcd's own benchmark on etcd and kvcluster, with and without TLS; TLS=no or only, ROUNDS=3, ROWS='^put', FORMER=checkout or RPC=grpcio in place of etcd
	$(BIN)/python tests/tools/bench/vs_etcd.py --rounds $(ROUNDS) --tls $(TLS) --rows '$(ROWS)' $(if $(RPC),--rpc $(RPC)) \
	  $(if $(FORMER),--checkout $(FORMER))

bench-breadth: bench-tools ## time every feature through gRPC, HTTP, kvctl and Python, beside etcd; ROWS=list, ROUNDS=3, SHAPE='--value-bytes 2000 --keys 20000', FORMER=checkout to measure instead
	$(BIN)/python tests/tools/bench/breadth.py $(if $(filter file,$(origin ROUNDS)),,--rounds $(ROUNDS)) --rows '$(ROWS)' $(SHAPE) \
	  $(if $(FORMER),--checkout $(FORMER))

bench-cores: bench-tools ## measure how many cores etcd needs to match our leader's main thread; ROWS=put, FORMER=checkout to measure too
	$(BIN)/python tests/tools/bench/cores.py --rows '$(ROWS)' $(if $(FORMER),--checkout $(FORMER))

bench-neighbours: bench-tools ## measure a light client's latency with noisy neighbours, on kvcluster and etcd 3.7; MEMBERS=1, AUTH=no, ROWS=puts, ROUNDS=3, FORMER=checkout to measure too
	$(BIN)/python tests/tools/bench/neighbours.py --members $(MEMBERS) --rounds $(ROUNDS) --rows '$(ROWS)' \
	  $(if $(filter no,$(AUTH)),--no-auth) $(if $(FORMER),--checkout $(FORMER))

bench-memory: compiled ## fill a member with each kind of data until it refuses more, and measure its memory; FORMER=checkout to measure instead; needs root
	$(BIN)/python tests/tools/bench/memory.py $(if $(FORMER),--former $(FORMER))

bench-sizing: $(VENV)/.installed ## measure the memory and disk space of up to 2,000,000 keys; needs root
	$(BIN)/python tests/tools/bench/sizing.py

bench-readers: compiled ## measure the benefit and cost of read replicas; measuring the benefit needs root
	$(BIN)/python tests/tools/bench/readers.py

bench-loss: bench-tools ## measure how long writes pause with one member down and 10 % packet loss; FORMER=checkout to measure too; needs root
	$(BIN)/python tests/tools/bench/packet_loss.py $(if $(FORMER),--checkout $(FORMER))

bench-sick: bench-tools ## fail if a fault hurts clients more than on etcd or an earlier release; ROUNDS=3, ONLY='cut bulk', FORMER='commits or checkouts', SUBJECT=commit or checkout to test instead, PLANT=seconds to delay the failover on purpose; needs root
	$(BIN)/python tests/tools/bench/sick_members.py $(if $(filter file,$(origin ROUNDS)),,--rounds $(ROUNDS)) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(FORMER),--former $(FORMER)) $(if $(SUBJECT),--subject $(SUBJECT)) \
	  $(if $(PLANT),--plant-failover $(PLANT))

bench-failover: bench-tools ## measure how long writes pause when the leader is killed or falls silent; ROUNDS=40, ONLY='killed silent silent-busy', FORMER='commits or checkouts'; needs root
	$(BIN)/python tests/tools/bench/failover.py $(if $(filter file,$(origin ROUNDS)),,--rounds $(ROUNDS)) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(FORMER),--former $(FORMER))

bench-steady-leader: bench-tools ## fail if a pause, a CPU limit or packet loss deposes a leader; ONLY='bulk cpu-limit', CLUSTERS='three five tls'; needs root
	$(BIN)/python tests/tools/bench/steady_leader.py $(if $(ONLY),--only $(ONLY)) $(if $(CLUSTERS),--clusters $(CLUSTERS))

bench-power: $(VENV)/.installed ## measure the outage for clients in four languages when a node fails; needs the same as `make e2e`, plus Java and Node
	$(BIN)/python -m kvtest.compat.foreign
	E2E_TESTS=tests/system/e2e/test_lost_node.py tests/system/e2e/run
	@cat build/bench/lost_node.md

bench-timeouts: $(VENV)/.installed ## count the calls that fail because a client's timeouts mistake a live member for a dead one; FORMER=checkout to compare with, ROUNDS=3; needs root, Go, Java and Node
	$(BIN)/python -m kvtest.compat.foreign
	$(BIN)/python tests/tools/bench/timeouts.py $(or $(FORMER),.) $(if $(filter file,$(origin ROUNDS)),,--rounds $(ROUNDS))

bench-growth: bench-tools ## measure how etcd and kvcluster scale with keys, clients, watchers and more; SWEEPS=keys: only keys, AT=1000000: one row
	$(BIN)/python tests/tools/bench/bench.py $(if $(filter full,$(BENCH)),--full) \
	  $(if $(SWEEPS),--sweeps $(SWEEPS) --keep --no-profile) $(if $(AT),--at $(AT))

bench-backups: bench-tools ## compare `kvctl backup` with etcd's snapshots; MEGABYTES=3000
	$(BIN)/python tests/tools/bench/backups.py --megabytes $(or $(MEGABYTES),$(if $(filter full,$(BENCH)),3000,500))

bench-storage: bench-tools ## measure bytes written to disk, the first list, and startup after a crash; FORMER=checkout to measure too
	$(BIN)/python tests/tools/bench/storage.py $(if $(FORMER),--checkout $(FORMER))

bench-db-file: bench-tools ## measure the cost of maintaining etcd's database file, member/snap/db
	$(BIN)/python tests/tools/bench/db_file.py

bench-files: bench-tools ## measure migration from etcd and back by snapshot; KEYS=1000000
	$(BIN)/python tests/tools/bench/etcd_files.py --keys $(or $(KEYS),$(if $(filter full,$(BENCH)),1000000,100000))

bench-console: compiled ## measure the web console in Chromium, on kvcluster and etcd; KEYS=1000000
	@tests/tools/need $@ go chromium
	tests/tools/kube/kube build etcd
	$(BIN)/python tests/tools/bench/console.py $(if $(KEYS),--keys $(KEYS))

bench-recipes: bench-tools ## measure a client-side cache (a view) of 100,000 keys, and compare a health check with etcdctl's
	$(BIN)/python tests/tools/bench/recipes.py

bench-clients: $(VENV)/.tools ## compare the CPU time of our Python clients with python-etcd3 and aetcd; ROUNDS=3
	$(BIN)/python tests/tools/bench/clients.py $(ROUNDS)

bench-clusters: $(VENV)/.installed ## measure an operator that runs 300 clusters with simulated members; CLUSTERS=300
	$(BIN)/python tests/tools/bench/clusters.py --clusters $(or $(CLUSTERS),300) --all

bench-tenants: compiled ## measure an operator whose cluster has many tenants; TENANTS='100 1000'
	$(BIN)/python tests/tools/bench/tenants.py $(or $(TENANTS),100 1000)

bench-overload: compiled ## flood members with requests and with clients that never read their responses; takes five minutes
	$(BIN)/python tests/tools/bench/overload.py

bench-outsiders: compiled ## measure how long a client without credentials can keep others waiting; takes a minute
	$(BIN)/python tests/tools/bench/outsiders.py

bench-time-map: compiled ## measure the size of the map from times to revisions
	$(BIN)/python tests/tools/bench/time_map.py size

bench-tools: compiled $(VENV)/.tools
	@tests/tools/need bench go
	tests/tools/kube/kube build etcd
	tests/tools/kube/kube build etcd37
