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

# make cover sets COVER_BUILD, COVER_TEST and PGPROXY_TEST_COUNTERS.
COUNTERS = $(PGPROXY_TEST_COUNTERS:%=-X github.com/pgproxy/pgproxy/internal/testing/counters.directory=%)
GOBUILD = $(COMPILE) go build -ldflags "-s -w -X main.version=$(VERSION)$(if $(COUNTERS), $(COUNTERS))"
INSTALL = install -ldflags "-s -w"

TESTENV = $(COMPILE) PGPROXY_TEST_BINARY=$(CURDIR)/bin/pgproxy
GOTEST  = $(TESTENV) $(TOOLS)/secondtry -vet=off -count=1 -p 3 -timeout 20m
# LESS_GC saves CPU time.
LESS_GC = GOGC=400
# SUITES runs the suites, parts or stages of test/suites.yaml that follow it. LIST=1 only lists them, and FOR=20m begins
# no suite that would end later. SEED=7 repeats the draws of a run, and ALL=1 runs every value instead of a drawn one.
# RESUME leaves out the suites that have passed with the same inputs, unless AGAIN=1 or a seed is given. Only the command
# line can set these five.
LIST    =
FOR     =
SEED    =
ALL     =
AGAIN   =
SUITES  = $(TESTENV) $(TOOLS)/suites $(if $(LIST),-list) $(FOR:%=-for %) $(SEED:%=-seed %) $(if $(ALL),-all)
RESUME  = $(if $(AGAIN)$(SEED),,-resume)
# TRIED lists the tests that missed a time limit and passed when they were repeated.
TRIED   = if [ -s bin/second-try ]; then echo "these tests passed only at the second try and should be fixed:"; cat bin/second-try; fi

.PHONY: all help build package release demo check lint bench chaos stress mutations soak docs fuzz clean runner suites cover parts release-parts \
	test test-short test-ci test-changed test-all test-release test-loops test-parser test-epoll test-tuned test-versions test-packages \
	lint-aside ci-downloads ci-computing

all: build

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## /\1\t/p' Makefile | expand -t 20

build: ## build the static binaries in bin/
	$(GOBUILD) $${COVER_BUILD-} -o bin/ ./cmd/...

package: build $(TOOLS)/nfpm ## build the deb and rpm packages for this machine in dist/
	@mkdir -p dist
	scripts/package.sh $(VERSION) $$(go env GOHOSTARCH) bin dist
	@scripts/warn-old-go.sh "$$(go env GOVERSION)"

# Run make test-release first. SIGNING_KEY signs the files, and adds repositories (see docs/automation.md).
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

runner:
	@$(GOBUILD) -o $(TOOLS)/ ./test/suites ./test/secondtry

suites: runner ## list the test suites, their usual durations, and which are outstanding
	@$(SUITES) -list $(PART)

check: lint runner ## run lint and the tests that need neither root nor an installation
	@$(SUITES) plain

# A missing server or driver is installed, or the run fails. With CI=true, deps-test upgrades PostgreSQL, and once is enough.
test: ## run lint and the tests that every commit must pass
	@rm -f bin/second-try
	$(MAKE) -j2 deps-test build
	CI= $(MAKE) -j2 lint-aside test-short
	@$(TRIED)

test-short: runner
	@$(SUITES) short

# Lint runs at low priority, in the time that the tests spend waiting.
lint-aside: runner
	@nice -n 19 env $(SUITES) lint

test-ci: ci-downloads ## run what continuous integration adds to make test
	@$(SUITES) ci
	@$(TRIED)

# The downloads leave CPU time unused, so the compiler runs next to them.
ci-downloads: runner
	$(MAKE) -j2 ci-needs race-build

.PHONY: ci-needs
ci-needs:
	$(MAKE) -j1 $$($(TOOLS)/suites -needs ci)

BASE ?= HEAD
test-changed: runner ## run the suites that test the differences from BASE=COMMIT; LIST=1 lists them, FOR=20m limits the time
	@rm -f bin/second-try
	@$(SUITES) -base '$(or $(BASE),$(error BASE is empty; name a commit))' $(or $(PART),commit ci release change search)
	@$(TRIED)

test-all: runner ## run the outstanding suites outside continuous integration (hours), or those of PART=NAME; AGAIN=1 repeats them
	@rm -f bin/second-try
	@$(SUITES) $(RESUME) $(or $(PART),release change search)
	@$(TRIED)

part-%: runner
	@$(SUITES) $*

parts: runner ## list the parts of test-all
	@$(SUITES) -parts release change search

# A PART in the environment must not shorten the list.
test-release: runner ## run the parts of test-all that every release must pass, without a second try
	@$(SUITES) $(RESUME) $(or $(if $(filter command,$(origin PART)),$(PART)),release)

release-parts: runner ## list the parts of test-release
	@$(SUITES) -parts release

# The last build replaces the instrumented binaries.
cover: runner ## measure what the suites of continuous integration execute, or those of PART=NAME
	@$(SUITES) -cover $(if $(KEEP),-keep) $(or $(PART),short ci); status=$$?; make -s build && exit $$status

ci-computing: part-ci-computing
test-parser: part-parser ## compare the classifier with PostgreSQL's own parser
test-epoll: part-epoll ## run the client tests with io_uring forbidden, as in a container
test-loops: part-ci-loops ## run a few session tests with the race detector on both drivers, and with one event loop
test-tuned: part-tuned ## run the client tests with until_write, and with pool.prepare replacing constants at first sight
test-packages: part-ci-packages ## install, upgrade and remove the deb by following the manual
# SOAK='-length 1m -every 4s -clients 48 -seed 7' gives a short run.
soak: part-soak ## run 200 clients for ten minutes while passwords, tables and roles change

# STRESS passes flags (STRESS=-h lists them), such as STRESS='-base HEAD~3 -count 100'.
stress: build ## repeat the tests that were added or edited since main, under CPU load
	$(TESTENV) go run ./test/stress $(STRESS)

# SEED=7 repeats a draw. BASE=COMMIT takes all conditions on changed lines instead. MUTATIONS passes flags, and then files or
# packages, such as MUTATIONS='-count 500' or MUTATIONS=internal/cluster.
mutations: ## disable conditions of the safety decisions one at a time, and list those that no test notices
	$(COMPILE) go run ./test/mutations $(SEED:%=-seed %) $(if $(filter command,$(origin BASE)),-base '$(BASE)') $(MUTATIONS)

# VERSIONS='/opt/pg17/bin /opt/pg18/bin' overrides the list. It needs root.
# scripts/postgres-version.sh 18 bin/postgresql-18 unpacks another version without installing it.
# The distribution's pgBackRest does not know the newest PostgreSQL, so only the part "agent" runs TestRebuildCommand*.
VERSIONS ?= $(patsubst %/initdb,%,$(wildcard /usr/lib/postgresql/*/bin/initdb /usr/pgsql-*/bin/initdb $(CURDIR)/bin/postgresql-*/bin/initdb))
test-versions: build runner ## run the failover tests on each PostgreSQL version on this machine
	$(MAKE) $(if $(QUICK),-j2,-j1) $(VERSIONS:%=%/agent-tests)
	@for dir in $(VERSIONS); do \
		$$dir/postgres --version && PGPROXY_POSTGRES=$$dir $(GOTEST) $(QUICK) -run TestThreeHosts ./test/failover && \
			PGPROXY_POSTGRES=$$dir $(GOTEST) -run 'TestTransactionTimeout|TestPostgres19' ./test/routing || exit 1; \
	done

# TestHostNeeds needs ICU, which conda-forge's builds of 14 and 16 lack.
%/agent-tests:
	PGPROXY_POSTGRES=$* $(GOTEST) $(QUICK) -skip '^TestRebuildCommand$(if $(wildcard $*/../conda-meta),|^TestHostNeeds$$)' \
		./failover/agent ./failover/agent/internal/commits ./failover/agent/internal/orphans ./failover/agent/internal/stream ./failover/agent/internal/synchronous $${COVER_TEST-}

include test/needs.mk

lint: $(TOOLS)/.installed ## run gofumpt, gofmt, go vet, staticcheck and apidiff
	@unformatted=$$($(LESS_GC) $(TOOLS)/gofumpt -l .); if [ -n "$$unformatted" ]; then echo "not formatted by gofumpt:"; echo "$$unformatted"; exit 1; fi
	@# gofumpt has its own copy of Go's printer, which aligns some tables differently, and it skips testdata.
	@unformatted=$$($(LESS_GC) "$$(go env GOROOT)/bin/gofmt" -l .) || exit 1; if [ -n "$$unformatted" ]; then echo "not formatted by gofmt (where gofumpt disagrees, split the table with an empty line):"; echo "$$unformatted"; exit 1; fi
	$(COMPILE) go vet -vettool=$(TOOLS)/vet ./...
	$(COMPILE) tools/api/check.sh $(TOOLS)/apidiff
	@# These modules import the product's packages, so a new dependency must reach them too.
	go -C lb/pgquerytest mod tidy -diff && go -C test/acceptance mod tidy -diff

.PHONY: api-baseline
api-baseline: $(TOOLS)/.installed ## record the Go API that make lint compares with
	$(COMPILE) tools/api/check.sh $(TOOLS)/apidiff -write

$(TOOLS)/.installed: tools/go.mod tools/go.sum tools/vet/main.go
	$(COMPILE) GOBIN=$(TOOLS) go -C tools $(INSTALL) tool ./vet
	@touch $@

# OF selects the benchmark, and BENCH passes flags to it (BENCH=-h lists them). docs/dev/benchmarking.md has examples.
#   OF=proxy     pgbench through pgproxy and other proxies: 40 minutes; it needs root, and fails if a target is missed
#   OF=failover  how long each kind of failure interrupts writes, on an idle and on a busy cluster; it needs root
#   OF=clients   what four client drivers see of failovers and switchovers; it needs root
#   OF=patroni   pgproxy next to HAProxy while Patroni's leader fails: 15 minutes; it needs root
#   OF=targets   the pause of commits during a restart, and the CPU time of idle clusters; it needs root
#   OF=major     how long writes wait during major upgrades; it needs root
OF ?= proxy
bench.proxy    = scripts/install-deps.sh bench && go run ./bench -pgproxy bin/pgproxy
bench.failover = scripts/install-deps.sh failover && go run ./test/failover/measure -bin bin
bench.clients  = scripts/install-deps.sh clients && go run ./test/clients/measure -bin bin
bench.patroni  = scripts/install-deps.sh patroni && go run ./test/patroni/measure -bin bin
bench.targets  = scripts/install-deps.sh failover && $(TESTENV) PGPROXY_TEST_TIMED=1 go test -vet=off -count=1 -timeout 20m -p 1 -v \
	./test/failover ./test/clusters -run '^TestRestartEndsNoTransaction$$|^TestFiftyIdleClusters$$'
bench.major    = make part-major-times
bench: export PGPROXY_TEST_LOOPS = 0
bench: build ## run a benchmark: OF=proxy (the default), OF=failover, OF=clients, OF=patroni, OF=targets or OF=major
	$(or $(bench.$(OF)),$(error OF must be proxy, failover, clients, patroni, targets or major)) $(BENCH)

# CHAOS passes flags (CHAOS=-h lists them). docs/dev/testing.md has examples. It needs root.
RUNCHAOS = $(COMPILE) go run ./test/failover/chaos -bin bin
chaos: build ## inject faults into drawn installations and check the safety rules
	@scripts/install-deps.sh failover
	$(RUNCHAOS) $(or $(CHAOS),-installations 5 -crowds 1 -silences 3 -busy 2 -power 2)
	$(if $(CHAOS),,TMPDIR="$$(scripts/temporary-directory.sh)" $(RUNCHAOS) -singles 30 -pairs 12 -for 10m)
	$(if $(CHAOS),,TMPDIR="$$(scripts/temporary-directory.sh)" $(RUNCHAOS) -harmless 8 -parallel 2)

docs: ## regenerate the reference pages of the manual
	$(COMPILE) PGPROXY_UPDATE_DOCS=1 go test -vet=off -count=1 -run 'ReferencePage$$' ./cmd/pgproxy ./configs/... ./internal/cluster/diagnosis

.PHONY: site
site: ## build the manual as a static site with search in bin/site
	scripts/site.sh

fuzz: ## run every fuzz target in turn
	scripts/fuzz.sh $(FUZZTIME)

clean: ## remove bin/ and dist/
	rm -rf bin dist
