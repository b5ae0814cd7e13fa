# The randomized tests. `make hunt NAME=sim` runs hunt-sim.
SEEDS ?= 100
MINUTES ?= 10
MEMBERS ?= 3
READERS ?= 0

hunt-sim: $(VENV)/.installed ## run a deterministic simulation of members under faults; SEEDS=500, or REPLAY='...' replays a failed run
	KVNODE_PURE=1 $(BIN)/python -m kvtest.sim --seeds $(SEEDS) --first $(or $(FIRST),0) --replay '$(REPLAY)'

hunt-mutants: $(VENV)/.installed ## inject deliberate bugs into the member, and check that the simulation finds each
	KVNODE_PURE=1 $(BIN)/python -m kvtest.sim.mutants

hunt-requests: compiled ## send random requests, valid and invalid, to members; REQUESTS=1000000, SEED=1
	$(BIN)/python -m kvtest.hunts.requests --requests $(or $(REQUESTS),100000) $(if $(SEED),--seed $(SEED))

hunt-fuzz: $(VENV)/.installed ## fuzz every parser of untrusted data; MINUTES=60, SEED=1, ONLY=http2,config
	$(BIN)/python -m kvtest.fuzz --kept build/fuzz --minutes $(MINUTES) \
	  $(if $(SEED),--seed $(SEED)) --only '$(ONLY)'

hunt-careless: compiled ## check that misbehaving clients harm neither members nor other clients; MINUTES=15, SEED=1, ONLY=mutex, FORMER=checkout to test instead; needs root
	$(BIN)/python -m kvtest.careless --minutes $(MINUTES) --only '$(ONLY)' \
	  $(if $(SEED),--seed $(SEED)) $(if $(FORMER),--former $(FORMER))

hunt-chaos: compiled $(VENV)/.tools ## inject faults into real members, and check linearizability; MINUTES=10, MEMBERS=5, READERS=2, SEED=1, FORMER=checkout to upgrade from; needs root and Go
	@tests/tools/need $@ go iptables ip tc unshare
	$(BIN)/python -m kvtest.chaos --minutes $(MINUTES) --members $(MEMBERS) --readers $(READERS) \
	  $(if $(SEED),--seed $(SEED)) $(if $(FORMER),--former $(FORMER))

hunt-power-cuts: compiled ## simulate power loss on ext4 and XFS; CUTS=100, SEED=1, FORMER=checkout to test instead; needs root
	$(BIN)/python -m kvtest.chaos.power_cuts --cuts $(or $(CUTS),100) $(if $(SEED),--seed $(SEED)) $(if $(FORMER),--former $(FORMER))

hunt-aging: compiled ## soak-test three members and a backup, and look for leaks; MINUTES=120, RATE=0.3 scales the load; needs Go
	@tests/tools/need $@ go
	$(BIN)/python -m kvtest.aging $(if $(filter file,$(origin MINUTES)),,--minutes $(MINUTES)) --rate $(or $(RATE),1)

hunt-moves: compiled ## migrate from etcd and fail over to a standby, under the load of the `chaos` test; MINUTES=10 each, ONLY=smooth, kills or standby; needs Go
	@tests/tools/need $@ go
	tests/tools/kube/kube build etcd
	$(BIN)/python -m kvtest.moves --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) $(if $(ONLY),--only $(ONLY))

hunt-bad-days: $(VENV)/.installed ## run random disaster scenarios on members, backups and standby clusters; MINUTES=10, SEED=1, FORMER=checkout to test instead, STORY='...' repeats one
	$(BIN)/python -m kvtest.bad_days --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) \
	  $(if $(FORMER),--former $(FORMER)) $(if $(STORY),--story '$(STORY)')

hunt-failpoints: $(VENV)/.installed ## interrupt every operation of the operator at every step, in a simulated Kubernetes; ONLY='first of 5' runs one
	$(BIN)/python -m kvtest.operator.failpoints --only '$(ONLY)' --slice $(or $(SLICE),1/1)

hunt-administrator: $(VENV)/.installed ## simulate an administrator who changes the operator's objects at random; SEEDS=1000, YEARS=2, DAYS=100 adds runs on a real API server
	$(BIN)/python -m kvtest.operator.admin --seeds $(SEEDS) --first $(or $(FIRST),0)
	$(BIN)/python -m kvtest.operator.years --seeds $(or $(YEARS),2) --first $(or $(FIRST),0)
	$(if $(DAYS),KVOPERATOR_DAYS=$(DAYS) $(BIN)/python -m pytest -q tests/kvoperator/test_mistakes_on_api_server.py)

hunt-storage-edits: $(VENV)/.installed ## edit, revert and grow the storage of simulated clusters at random; SEEDS=2000
	$(BIN)/python -m kvtest.operator.storage_edits --seeds $(SEEDS) --first $(or $(FIRST),0)

hunt-slow-cloud: $(VENV)/.installed ## run each flow of the operator with pods and volumes that take minutes; SEEDS=20, ONLY='wake upgrade'
	ONLY='$(ONLY)' $(BIN)/python -m kvtest.operator.slow_flows --seeds $(SEEDS) --first $(or $(FIRST),0)

hunt-waits: $(VENV)/.installed ## let each flow of the operator meet each failure that lasts; ONLY='restore evicted'
	ONLY='$(ONLY)' $(BIN)/python -m kvtest.operator.waits

hunt-access: $(VENV)/.installed ## edit KVUsers, grants and labels of simulated clusters at random, while API calls fail; SEEDS=2000
	$(BIN)/python -m kvtest.operator.access --seeds $(SEEDS) --first $(or $(FIRST),0)

hunt-logs: $(VENV)/.installed ## apply logs of unusual commands and random bytes to two state machines, and compare them; SEEDS=600
	$(BIN)/python -m kvtest.hunts.any_log $(SEEDS) $(FIRST)
