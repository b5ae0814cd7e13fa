# The hunts. `make hunt NAME=sim` runs hunt-sim.
SEEDS ?= 100
MINUTES ?= 10
MEMBERS ?= 3
READERS ?= 0

hunt-sim: $(VENV)/.installed ## run whole members under simulated faults; SEEDS=500, or REPLAY='...' repeats a failed run
	KVNODE_PURE=1 $(BIN)/python -m kvtest.sim --seeds $(SEEDS) --first $(or $(FIRST),0) --replay '$(REPLAY)'

hunt-mutants: $(VENV)/.installed ## plant deliberate faults in the core, and check that the simulation finds each
	KVNODE_PURE=1 $(BIN)/python -m kvtest.sim.mutants

hunt-requests: compiled ## send random requests, valid and invalid, to members; REQUESTS=1000000, SEED=1
	$(BIN)/python -m kvtest.hunts.requests --requests $(or $(REQUESTS),100000) $(if $(SEED),--seed $(SEED))

hunt-fuzz: $(VENV)/.installed ## pass mutated bytes to every parser of outside data; MINUTES=60, SEED=1, ONLY=http2,config
	$(BIN)/python -m kvtest.fuzz --kept build/fuzz --minutes $(MINUTES) \
	  $(if $(SEED),--seed $(SEED)) --only '$(ONLY)'

hunt-careless: compiled ## hunt for clients that harm three members or a quiet user; MINUTES=15, SEED=1, ONLY=mutex, FORMER=checkout to hunt in; needs root
	$(BIN)/python -m kvtest.careless --minutes $(MINUTES) --only '$(ONLY)' \
	  $(if $(SEED),--seed $(SEED)) $(if $(FORMER),--former $(FORMER))

hunt-chaos: compiled $(VENV)/.tools ## inject faults into real members; MINUTES=10, MEMBERS=5, READERS=2, SEED=1, FORMER=checkout to upgrade from; needs root and Go
	@tests/tools/need $@ go iptables ip tc unshare
	$(BIN)/python -m kvtest.chaos --minutes $(MINUTES) --members $(MEMBERS) --readers $(READERS) \
	  $(if $(SEED),--seed $(SEED)) $(if $(FORMER),--former $(FORMER))

hunt-power-cuts: compiled ## cut the power of members on ext4 and XFS; CUTS=100, SEED=1, FORMER=checkout to hunt in; needs root
	$(BIN)/python -m kvtest.chaos.power_cuts --cuts $(or $(CUTS),100) $(if $(SEED),--seed $(SEED)) $(if $(FORMER),--former $(FORMER))

hunt-aging: compiled ## run three members and a backup under churn, and look for what grows; MINUTES=120, RATE=0.3; needs Go
	@tests/tools/need $@ go
	$(BIN)/python -m kvtest.aging $(if $(filter file,$(origin MINUTES)),,--minutes $(MINUTES)) --rate $(or $(RATE),1)

hunt-moves: compiled ## move from etcd under the load of the hunt `chaos`, and let a standby take over; MINUTES=10 each, ONLY=smooth, kills or standby; needs Go
	@tests/tools/need $@ go
	tests/tools/kube/kube build etcd
	$(BIN)/python -m kvtest.moves --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) $(if $(ONLY),--only $(ONLY))

hunt-bad-days: $(VENV)/.installed ## play random disasters on members, an archiver and standbys; MINUTES=10, SEED=1, FORMER=checkout to hunt in, STORY='...' repeats one
	$(BIN)/python -m kvtest.bad_days --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) \
	  $(if $(FORMER),--former $(FORMER)) $(if $(STORY),--story '$(STORY)')

hunt-failpoints: $(VENV)/.installed ## interrupt every operation of the operator at every step, in a simulated Kubernetes; ONLY='first of 5' runs one
	$(BIN)/python -m kvtest.operator.failpoints --only '$(ONLY)' --slice $(or $(SLICE),1/1)

hunt-administrator: $(VENV)/.installed ## simulate an administrator who changes the operator's objects at random; SEEDS=1000, YEARS=2, DAYS=100: also on a real API server
	$(BIN)/python -m kvtest.operator.admin --seeds $(SEEDS) --first $(or $(FIRST),0)
	$(BIN)/python -m kvtest.operator.years --seeds $(or $(YEARS),2) --first $(or $(FIRST),0)
	$(if $(DAYS),KVOPERATOR_DAYS=$(DAYS) $(BIN)/python -m pytest -q tests/kvoperator/test_mistakes_on_api_server.py)

hunt-storage-edits: $(VENV)/.installed ## edit, revert and grow the storage of simulated clusters at random; SEEDS=2000
	$(BIN)/python -m kvtest.operator.storage_edits --seeds $(SEEDS) --first $(or $(FIRST),0)

hunt-access: $(VENV)/.installed ## edit KVUsers, grants and labels of simulated clusters at random, beside obstacles; SEEDS=2000
	$(BIN)/python -m kvtest.operator.access --seeds $(SEEDS) --first $(or $(FIRST),0)

hunt-logs: $(VENV)/.installed ## apply logs of odd commands and random bytes to two state machines; SEEDS=600
	$(BIN)/python -m kvtest.hunts.any_log $(SEEDS) $(FIRST)
