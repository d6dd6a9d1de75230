# `make` builds the binaries, and `make help` lists the targets. The demo, test and benchmark targets install the
# Debian packages that they need (scripts/install-deps.sh).

ifndef VERSION
VERSION  := $(shell scripts/version.sh)
endif
FUZZTIME ?= 10m
TOOLS    := $(CURDIR)/bin/tools

# Builds, tools, lint and tests use the same flags so that they share the build cache. With -trimpath, other clones on
# this machine share it too. The other two flags save about 30 % of the compiler's time: it writes no debug information,
# which the linker would discard, and it collects garbage only near 1 GiB.
COMPILE = CGO_ENABLED=0 GOFLAGS='$(filter-out -trimpath,$(shell go env GOFLAGS)) -trimpath -gcflags=all=-dwarf=false "-toolexec=env GOGC=off GOMEMLIMIT=1GiB"'

GOBUILD = $(COMPILE) go build -ldflags "-s -w -X main.version=$(VERSION)"
INSTALL = install -ldflags "-s -w"

# -count=1: cached results would ignore a change to the binary that the tests start. -vet=off: make lint runs vet.
# -p 3: many tests spend their time waiting.
FLAGS   = -vet=off -count=1 -p 3 -timeout 20m
TESTENV = $(COMPILE) PGPROXY_TEST_BINARY=$(CURDIR)/bin/pgproxy
GOTEST  = $(TESTENV) go run ./test/secondtry $(FLAGS)
# SHORT leaves out the long tests and fixes the seed of generated inputs.
SHORT   = RAPID_SEED=1 $(GOTEST) -short
# MEMORY keeps the servers' files in memory. The long tests use a disk.
MEMORY  = TMPDIR="$$(scripts/temporary-directory.sh)"
# LESS_GC saves CPU time in tests that do not measure memory.
LESS_GC = GOGC=400
# The race detector needs cgo, which releases do not use. By default it sleeps for a second at each exit. The tests
# build their own pgproxy, which has the detector too.
RACE    = $(COMPILE) CGO_ENABLED=1 PGPROXY_TEST_BINARY= GORACE=atexit_sleep_ms=0 go run ./test/secondtry -vet=off -race -count=1 -p 2 -timeout 40m
# NO_RACE selects the packages in which the race detector would see only test code, and the demo, whose members have
# the default timers.
NO_RACE = -e /internal/testing/ -e /test/failover/ -e /test/document$$ -e /test/secondtry$$ -e /test/stress$$ -e /cmd/pgproxy-demo$$
# TRIED lists the tests that missed a time limit and passed when they were repeated.
TRIED   = if [ -s bin/second-try ]; then echo "these tests passed only at the second try and should be fixed:"; cat bin/second-try; fi

# UNITS are all packages except ./proxy, ./proxy/session and those below test/.
UNITS    = $$(go list ./... | grep -v -e /proxy$$ -e /proxy/session$$ -e /test/)
# SESSIONS are the packages that test client sessions and can run in parallel.
SESSIONS = $(addprefix ./,proxy test/robustness test/transparency test/differential test/drivers test/routes)

# make test leaves the next three lists to make test-ci, to stay within ten minutes with a cold cache.
# The packages of ALONE run with nothing else in parallel. The distribution of reads depends on how fast standbys replay
# WAL, and a member that gets no CPU time looks dead.
ALONE     = $(addprefix ./test/,routing failover clients patroni)
# SERVERS start many PostgreSQL servers, or test the rigs that do.
SERVERS   = ./failover/agent $(addprefix ./test/,robustness differential drivers storage routes balancer cloud clusters \
	failover/scenario failover/internal/... secondtry stress) ./internal/testing/...
# COMPUTING need much CPU time, but no server and no clock.
COMPUTING = ./test/simulation ./test/work
# ELSEWHERE adds the packages that have a target or a part of their own.
ELSEWHERE = $(ALONE) $(SERVERS) $(COMPUTING) $(addprefix ./test/,packages migration)
# make test also leaves these tests of ./proxy/session to make test-ci.
SESSION_SIMULATIONS = ^TestFeeds$$|^Test(Pooled|Unopened|UntilWrite)Simulation$$

.PHONY: all help build package release demo check test test-short lint-aside test-loops test-release release-parts ci-downloads ci-computing test-parser test-epoll test-tuned test-all parts other-versions test-ci test-versions test-packages packages-deps pacemaker-deps patroni-deps hooks-deps lives-deps soak lint bench chaos stress docs fuzz clean

all: build

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## /\1\t/p' Makefile | expand -t 20

build: ## build the static binaries in bin/
	$(GOBUILD) -o bin/ ./cmd/...

package: build $(TOOLS)/nfpm ## build the deb and rpm packages for this machine in dist/
	@mkdir -p dist
	scripts/package.sh $(VERSION) $$(go env GOHOSTARCH) bin dist
	@scripts/warn-old-go.sh "$$(go env GOVERSION)"

# Run make test-release first. SIGNING_KEY signs the files, and adds repositories (see docs/repositories.md).
# Without internet access, set VULNDB=file:///... (see CONTRIBUTING.md).
release: $(TOOLS)/.release $(TOOLS)/nfpm ## build packages, archives and container images for amd64 and arm64 in dist/
	@scripts/install-deps.sh release
	scripts/release.sh $(VERSION) dist

$(TOOLS)/.release: tools/release/go.mod tools/release/go.sum
	$(COMPILE) GOBIN=$(TOOLS) go -C tools/release $(INSTALL) tool
	@touch $@

# nfpm builds the packages. It has its own module, because the release tools need other versions of the same
# dependencies and the package tests need only nfpm.
$(TOOLS)/nfpm: tools/package/go.mod tools/package/go.sum
	$(COMPILE) GOBIN=$(TOOLS) go -C tools/package $(INSTALL) tool
	@touch $@

# The demo needs root for its network namespaces. make demo DEMO_EXEC='psql -c "show pool_nodes"' runs one command
# and exits.
export DEMO_EXEC
demo: build ## run three hosts with PostgreSQL and pgproxy on this machine
	@scripts/install-deps.sh demo
	@if [ -n "$$DEMO_EXEC" ]; then exec bin/pgproxy demo --exec "$$DEMO_EXEC"; else exec bin/pgproxy demo; fi

# The tests of PLAIN need no server, no namespace and no program other than Go.
PLAIN = watchdog proxy/session proxy/pool proxy/internal/... configs/... failover failover/internal/plan watchdog/lease \
	$(addprefix internal/,archtest cluster/... hook identity invite outcome patroni pgwire public takeover timing)
check: lint ## run lint and the tests that need neither root nor an installation
	$(SHORT) $(addprefix ./,$(PLAIN))

# A missing server or driver is installed, or the run fails.
test: ## run lint and the tests that every commit must pass
	@rm -f bin/second-try
	$(MAKE) -j2 deps-test build
	$(MAKE) -j2 lint-aside test-short
	@$(TRIED)

# The slowest packages start first, so that they do not run alone at the end.
test-short:
	$(MEMORY) $(LESS_GC) $(SHORT) -skip '$(SESSION_SIMULATIONS)' \
		$(addprefix ./,proxy test/transparency watchdog test/operations health) $$(go list ./... | grep -vxF "$$(go list $(ELSEWHERE))")

# It takes two minutes to compile.
test-parser: ## compare the classifier with PostgreSQL's own parser
	cd lb/pgquerytest && CGO_ENABLED=1 go vet ./... && CGO_ENABLED=1 go test -vet=off -count=1 ./...

$(TOOLS)/epoll: $(wildcard test/epoll/*.go internal/testing/noring/*.go)
	$(GOBUILD) -o $(TOOLS)/ ./test/epoll

test-epoll: build $(TOOLS)/epoll ## run the client tests with io_uring forbidden, as in a container
	$(SHORT) -exec $(TOOLS)/epoll $(SESSIONS)
	$(SHORT) -exec $(TOOLS)/epoll -p 1 ./test/routing ./test/clients

# LOOP_TESTS are the tests of ./proxy in which sessions share connections, or wake or end each other.
LOOP_TESTS = ./proxy -run '^Test(SessionsUseSeveralLoops|SessionsWithTLS|CancelStorm|CancelOfWhatWaits|CutBytes|ListenersShareAConnection|LeaseOfAPipeline|WaitingTakesNoGoroutine|Drain|Pause|Suspension)$$'
test-loops: $(TOOLS)/epoll ## run a few session tests with the race detector on both drivers, and with one event loop
	$(MEMORY) $(RACE) -short $(LOOP_TESTS)
	$(MEMORY) $(RACE) -short -exec $(TOOLS)/epoll $(LOOP_TESTS)
	$(MEMORY) PGPROXY_TEST_LOOPS=1 $(SHORT) $(LOOP_TESTS)

test-tuned: build ## run the client tests with until_write, and with pool.prepare replacing constants at first sight
	PGPROXY_TEST_TUNED=1 $(GOTEST) $(addprefix ./test/,transparency drivers differential)

# Lint runs at low priority, in the time that the tests spend waiting.
lint-aside:
	nice -n 19 $(MAKE) lint

# STRESS passes flags (STRESS=-h lists them), such as STRESS='-base HEAD~3 -count 100'.
stress: build ## repeat the tests that were added or edited since main, under CPU load
	$(TESTENV) go run ./test/stress $(STRESS)

test-all: ## run the tests outside continuous integration (several hours), or one part with PART=NAME
	$(if $(filter-out $(PARTS),$(PART)),$(error PART must be one of: $(PARTS)))
	@rm -f bin/second-try
	$(MAKE) -j1 -k $(addprefix part-,$(or $(PART),$(PARTS)))
	@$(TRIED)

parts: ## list the parts of test-all
	@printf '%s\n' $(PARTS)

test-release: ## run the parts of test-all that every release must pass
	$(MAKE) test-all PART='$(RELEASE_PARTS)'

release-parts: ## list the parts of test-release
	@printf '%s\n' $(RELEASE_PARTS)

include test/parts.mk

# VERSIONS='/opt/pg17/bin /opt/pg18/bin' overrides the list. It needs root.
# scripts/postgres-version.sh 18 bin/postgresql-18 unpacks another version without installing it.
# The distribution's pgBackRest does not know the newest PostgreSQL, so only the part "agent" runs TestRebuildCommand*.
VERSIONS ?= $(patsubst %/initdb,%,$(wildcard /usr/lib/postgresql/*/bin/initdb /usr/pgsql-*/bin/initdb $(CURDIR)/bin/postgresql-*/bin/initdb))
test-versions: build ## run the failover tests on each PostgreSQL version on this machine
	$(MAKE) $(if $(QUICK),-j2,-j1) $(VERSIONS:%=%/agent-tests)
	@for dir in $(VERSIONS); do \
		$$dir/postgres --version && PGPROXY_POSTGRES=$$dir $(GOTEST) $(QUICK) -run TestThreeHosts ./test/failover && \
			PGPROXY_POSTGRES=$$dir $(GOTEST) -run 'TestTransactionTimeout|TestPostgres19' ./test/routing || exit 1; \
	done

# TestHostNeeds needs ICU, which conda-forge's builds of 14 and 16 lack.
%/agent-tests:
	PGPROXY_POSTGRES=$* $(GOTEST) $(QUICK) -skip '^TestRebuildCommand$(if $(wildcard $*/../conda-meta),|^TestHostNeeds$$)' \
		./failover/agent ./failover/agent/internal/orphans ./failover/agent/internal/stream ./failover/agent/internal/synchronous

# The oldest and the newest released PostgreSQL. CONTRIBUTING.md says where the other versions are tested.
OTHERS = 13 18
OTHER_VERSIONS = $(OTHERS:%=$(CURDIR)/bin/postgresql-%/bin)
other-versions:
	for version in $(OTHERS); do scripts/postgres-version.sh $$version bin/postgresql-$$version || exit 1; done

# The downloads leave CPU time unused, so work that does not depend on timing runs next to them.
ci-downloads:
	$(MAKE) -j1 deps-test deps-failover deps-patroni packages-deps other-versions

ci-computing:
	$(LESS_GC) $(SHORT) $(COMPUTING) ./proxy/session
	$(COMPILE) CGO_ENABLED=1 go build -race ./proxy

test-ci: build $(TOOLS)/epoll ## run what continuous integration adds to make test
	$(MAKE) -j2 ci-downloads ci-computing
	$(SHORT) -p 1 $(ALONE)
	$(MEMORY) $(SHORT) $(SERVERS)
	$(MEMORY) $(SHORT) -exec $(TOOLS)/epoll ./test/transparency ./test/drivers
	RAPID_SEED=1 $(RACE) -short ./proxy/pool ./proxy/backend ./proxy/netpoll ./proxy/internal/... ./internal/hook ./internal/patroni ./internal/outcome
	$(MAKE) test-loops
	$(GOTEST) -run TestManagedFailover ./test/clusters
	$(GOTEST) -run 'TestRealTakeover$$' ./test/storage
	$(MAKE) test-packages
	$(MEMORY) $(MAKE) test-versions QUICK=-short VERSIONS='$(OTHER_VERSIONS)'
	$(MEMORY) $(MAKE) chaos CHAOS='-for 30s -seed 1 -clocks=false'
	$(MEMORY) $(MAKE) chaos CHAOS='-seed 1 -installation fence/own-files -faults host-lost@primary'
	$(MEMORY) $(MAKE) chaos CHAOS='-seed 1 -installation witness/strict/three-networks -faults disk-restored@primary,reload'
	$(MEMORY) $(MAKE) chaos CHAOS='-singles 3 -pairs 1 -parallel 2 -seed 1'
	@$(TRIED)

# The tests boot a clean Debian from bin/debian in a namespace. They need root.
test-packages: build packages-deps ## install, upgrade and remove the deb by following the manual
	$(SHORT) ./test/packages

packages-deps: $(TOOLS)/nfpm
	@scripts/install-deps.sh packages
	scripts/clean-debian.sh bin/debian

# The versions of PostgreSQL and the drivers with which pgproxy upgrade is tested.
major-deps: packages-deps
	@scripts/install-deps.sh frameworks
	scripts/upgrade-versions.sh bin/upgrade

# The releases of Debian that a life draws, and the minor update of each one's PostgreSQL.
lives-deps: major-deps deps-failover
	SUITE=bullseye scripts/clean-debian.sh bin/debian-11
	SUITE=trixie scripts/clean-debian.sh bin/debian-13
	scripts/minor-update.sh bin/debian-11 bin/updates/13
	scripts/minor-update.sh bin/debian bin/updates/15
	scripts/minor-update.sh bin/debian-13 bin/updates/17

# The Debian system on which the manual's hooks are tested. The test starts the receivers after it has configured them.
hooks-deps:
	scripts/clean-debian.sh bin/debian-hooks curl jq exim4-daemon-light prometheus-alertmanager
	systemctl --quiet --root=bin/debian-hooks mask exim4.service prometheus-alertmanager.service
	rm -rf bin/debian-hooks/usr/share/doc/prometheus-alertmanager # its Go example would become a package of this module

# The Debian system on which docs/production.md and docs/repositories.md are tested.
.PHONY: tools-deps
tools-deps:
	scripts/clean-debian.sh bin/debian-tools dnf gnupg apt-utils rpm createrepo-c pgbackrest

# The Debian system on which the steps of docs/migrate-pacemaker.md are tested.
pacemaker-deps:
	scripts/clean-debian.sh bin/debian-pacemaker iproute2 procps corosync resource-agents pacemaker pacemaker-cli-utils pacemaker-resource-agents

# The Debian system on which the steps of docs/migrate-patroni.md are tested.
patroni-deps:
	scripts/clean-debian.sh bin/debian-patroni patroni python3-etcd etcd-server procps
	systemctl --quiet --root=bin/debian-patroni disable patroni.service etcd.service

# SOAK='-length 1m -every 4s -clients 48 -seed 7' gives a short run.
SOAK ?= -length 10m
soak: build ## run 200 clients for ten minutes while passwords, tables and roles change
	@scripts/install-deps.sh frameworks
	cd test/acceptance/frameworks/node && npm ci --ignore-scripts --no-audit --no-fund
	cd test/acceptance && $(TESTENV) go test $(FLAGS) -timeout 2h -v ./soak $(SOAK)

lint: $(TOOLS)/.installed ## run gofumpt, gofmt, go vet, staticcheck and apidiff
	@unformatted=$$($(LESS_GC) $(TOOLS)/gofumpt -l .); if [ -n "$$unformatted" ]; then echo "not formatted by gofumpt:"; echo "$$unformatted"; exit 1; fi
	@# gofumpt has its own copy of Go's printer, which aligns some tables differently, and it skips testdata.
	@unformatted=$$($(LESS_GC) "$$(go env GOROOT)/bin/gofmt" -l .) || exit 1; if [ -n "$$unformatted" ]; then echo "not formatted by gofmt (where gofumpt disagrees, split the table with an empty line):"; echo "$$unformatted"; exit 1; fi
	$(COMPILE) go vet -vettool=$(TOOLS)/vet ./...
	$(COMPILE) $(TOOLS)/apicheck tools/apicheck/*.gz

$(TOOLS)/.installed: tools/go.mod tools/go.sum tools/vet/main.go $(wildcard tools/apicheck/*.go)
	$(COMPILE) GOBIN=$(TOOLS) go -C tools $(INSTALL) tool ./vet ./apicheck
	$(COMPILE) go -C tools test -vet=off ./apicheck
	@touch $@

# OF selects the benchmark, and BENCH passes flags to it (BENCH=-h lists them). docs/dev/benchmarking.md has examples.
#   OF=proxy     pgbench through pgproxy and other proxies: 40 minutes; it needs root, and fails if a target is missed
#   OF=failover  how long each kind of failure interrupts writes, on an idle and on a busy cluster; it needs root
#   OF=clients   what four client drivers see of failovers and switchovers; it needs root
#   OF=patroni   pgproxy next to HAProxy while Patroni's leader fails: 15 minutes; it needs root
#   OF=targets   the pause of commits during a restart, and the CPU time of idle clusters; it needs root
OF ?= proxy
bench.proxy    = scripts/install-deps.sh bench && go run ./bench -pgproxy bin/pgproxy
bench.failover = scripts/install-deps.sh failover && go run ./test/failover/measure -bin bin
bench.clients  = scripts/install-deps.sh clients && go run ./test/clients/measure -bin bin
bench.patroni  = scripts/install-deps.sh patroni && go run ./test/patroni/measure -bin bin
bench.targets  = scripts/install-deps.sh failover && $(TESTENV) PGPROXY_TEST_TIMED=1 go test $(FLAGS) -p 1 -v \
	./test/failover ./test/clusters -run '^TestRestartEndsNoTransaction$$|^TestFiftyIdleClusters$$'
bench: export PGPROXY_TEST_LOOPS = 0
bench: build ## run a benchmark: OF=proxy (the default), OF=failover, OF=clients, OF=patroni or OF=targets
	$(or $(bench.$(OF)),$(error OF must be proxy, failover, clients, patroni or targets)) $(BENCH)

# CHAOS passes flags (CHAOS=-h lists them). docs/dev/testing.md has examples. It needs root.
RUNCHAOS = $(COMPILE) go run ./test/failover/chaos -bin bin
chaos: build ## inject faults into drawn installations and check the safety rules
	@scripts/install-deps.sh failover
	$(RUNCHAOS) $(or $(CHAOS),-installations 5 -crowds 1 -silences 3 -busy 2)
	$(if $(CHAOS),,$(MEMORY) $(RUNCHAOS) -singles 30 -pairs 12 -for 10m)

docs: ## regenerate the reference pages of the manual
	$(COMPILE) PGPROXY_UPDATE_DOCS=1 go test -vet=off -count=1 -run 'ReferencePage$$' ./cmd/pgproxy ./configs/... ./internal/diagnosis

.PHONY: site
site: ## build the manual as a static site with search in bin/site
	scripts/site.sh

fuzz: ## run every fuzz target in turn
	scripts/fuzz.sh $(FUZZTIME)

clean: ## remove bin/ and dist/
	rm -rf bin dist
