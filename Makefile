# `make` alone builds, `make help` lists the targets. Each says what it needs and installs what is missing by its Debian
# package name (scripts/install-deps.sh).

ifndef VERSION
VERSION  := $(shell scripts/version.sh)
endif
FUZZTIME ?= 10m
TOOLS    := $(CURDIR)/bin/tools

# The same for the program, lint and tests, or each would compile everything again. With -trimpath what another
# clone on this machine has compiled counts, too.
COMPILE = CGO_ENABLED=0 GOFLAGS='$(filter-out -trimpath,$(shell go env GOFLAGS)) -trimpath'

GOBUILD = $(COMPILE) go build -ldflags "-s -w -X main.version=$(VERSION)"

# -count=1: go would take earlier results although the program that tests start is another one. -vet=off: make lint has
# looked at all of it. -p 3: many tests wait.
FLAGS   = -vet=off -count=1 -p 3 -timeout 20m
TESTENV = $(COMPILE) PGPROXY_TEST_BINARY=$(CURDIR)/bin/pgproxy
GOTEST  = $(TESTENV) go run ./test/secondtry $(FLAGS)
# Without the long tests, and with the same drawn inputs each time.
SHORT   = RAPID_SEED=1 $(GOTEST) -short
# The race detector needs cgo; what is released is built without. It would sleep for a second at each end.
RACE    = CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 go run ./test/secondtry -vet=off -race -count=1 -p 2 -timeout 40m
# What a second try has mended since the last make test.
TRIED   = if [ -s bin/second-try ]; then echo "passed at the second try, to be mended first:"; cat bin/second-try; fi

# Packages whose tests need many servers, and all others.
SERVERS = $$(go list ./proxy ./proxy/session ./test/... | grep -v $(ALONE:.%=-e %$$))
UNITS   = $$(go list ./... | grep -v -e /proxy$$ -e /proxy/session$$ -e /test/)
# Tried with nothing beside them: which server gets how many reads depends on how soon standbys replay, and members of
# a watchdog that get no processor look dead.
ALONE   = ./test/routing ./test/failover ./test/clients ./test/packages

.PHONY: all help build release demo test test-units test-servers lint-aside test-races test-parser test-epoll test-all test-ci test-versions test-packages packages-deps pacemaker-deps test-frameworks test-regress soak lint bench bench-clients5000 bench-failover bench-clients chaos chaos-partial day overload fuzz clean

all: build

help: ## this list
	@sed -n 's/^\([a-z0-9-]*\):.*## /\1\t/p' Makefile | expand -t 20

build: ## the static binaries bin/pgproxy, bin/pgproxy-pcp and bin/pgproxy-demo
	$(GOBUILD) -o bin/ ./cmd/...

# What is published, into dist/, after make test-all. VULNDB=file:///... where there is no internet.
release: $(TOOLS)/.release $(TOOLS)/nfpm ## deb, rpm, archive and container image for amd64 and arm64, with their bill of materials
	@scripts/install-deps.sh release
	scripts/release.sh $(VERSION) dist

$(TOOLS)/.release: tools/release/go.mod tools/release/go.sum
	GOBIN=$(TOOLS) go -C tools/release install tool
	@touch $@

# Makes packages. It is a module of its own because the tools of a release need other versions of the same modules, and
# tests of packages need this one alone.
$(TOOLS)/nfpm: tools/package/go.mod tools/package/go.sum
	GOBIN=$(TOOLS) go -C tools/package install tool
	@touch $@

# Three hosts on this machine; it needs root, for network namespaces.
# make demo DEMO_EXEC='psql -c "show pool_nodes"' runs one command and ends.
export DEMO_EXEC
demo: build ## three hosts with PostgreSQL and pgproxy on this machine
	@scripts/install-deps.sh demo
	@if [ -n "$$DEMO_EXEC" ]; then exec bin/pgproxy demo --exec "$$DEMO_EXEC"; else exec bin/pgproxy demo; fi

# A missing server or driver is installed or fails the run. What takes longest comes first, or it would run alone at the end.
test: ## what every commit has to pass, against real servers and real networks
	@rm -f bin/second-try
	scripts/install-deps.sh test
	$(MAKE) build
	$(MAKE) -j2 lint-aside test-servers
	$(SHORT) ./test/routing
	$(COMPILE) scripts/fuzz.sh 1x internal/pgwire # the known inputs of every target run as tests
	@$(TRIED)

test-servers: test-units
	$(SHORT) $(addprefix ./,proxy test/robustness test/transparency test/differential test/drivers) $(SERVERS)

test-units:
	$(SHORT) $(addprefix ./,failover/agent health watchdog cmd/pgproxy-demo pcp) $(UNITS)

test-races: ## the race detector where tests need few servers; test-all has it everywhere
	$(RACE) $$(go list $(addprefix ./,health watchdog cmd/pgproxy-demo pcp) $(UNITS) | grep -v /failover/agent$$)

# It takes two minutes to compile.
test-parser: ## the classifier, compared with PostgreSQL's own parser
	cd lb/pgquerytest && CGO_ENABLED=1 go vet ./... && CGO_ENABLED=1 go test -vet=off -count=1 ./...

# What clients get where io_uring is forbidden, as in a container.
test-epoll: build
	$(GOBUILD) -o $(TOOLS)/ ./test/epoll
	$(SHORT) -exec $(TOOLS)/epoll $(addprefix ./,proxy test/robustness test/transparency test/differential test/drivers)
	$(SHORT) -exec $(TOOLS)/epoll -p 1 ./test/routing ./test/clients

# In the time in which the tests beside it wait for something: they get the processor first.
lint-aside:
	nice -n 19 $(MAKE) lint

test-all: test test-races test-parser test-epoll packages-deps pacemaker-deps ## what a release has to pass: also the long tests, two hours more
	$(RACE) ./failover/agent
	$(RACE) -skip '^TestReal' $(SERVERS)
	$(GOTEST) -timeout 40m -run '^TestReal' ./test/storage # its virtual machines need the processors for themselves
	$(RACE) -p 1 $(ALONE)
	$(GOTEST) ./test/differential -run TestRandom -random 5m -seed 0 -restarts
	$(MAKE) chaos CHAOS='-for 3m -seed 1 -clocks=false -upgrade'
	$(MAKE) chaos CHAOS='-for 2m -seed 1 -clocks=false -async'
	scripts/fuzz.sh 1m
	@$(TRIED)

# VERSIONS='/opt/pg17/bin /opt/pg18/bin' for others than those that are installed. It needs root.
# scripts/postgres-version.sh 18 bin/postgresql-18 puts another one next to them, and installs nothing.
VERSIONS ?= $(patsubst %/initdb,%,$(wildcard /usr/lib/postgresql/*/bin/initdb /usr/pgsql-*/bin/initdb $(CURDIR)/bin/postgresql-*/bin/initdb))
test-versions: build ## failovers on each PostgreSQL of this machine, 13 to 18
	@for dir in $(VERSIONS); do \
		$$dir/postgres --version && PGPROXY_POSTGRES=$$dir $(GOTEST) $(QUICK) ./failover/agent && \
			PGPROXY_POSTGRES=$$dir $(GOTEST) $(QUICK) -run TestThreeHosts ./test/failover || exit 1; \
	done

# The oldest and the newest PostgreSQL: make test has this machine's.
OTHERS = 13 18
test-ci: build ## what continuous integration has beside make test: failovers, other versions, chaos
	@scripts/install-deps.sh test
	@scripts/install-deps.sh failover
	$(SHORT) -p 1 ./test/failover ./test/clients
	$(GOTEST) -run 'TestRealTakeover$$' ./test/storage
	$(MAKE) test-packages
	for version in $(OTHERS); do scripts/postgres-version.sh $$version bin/postgresql-$$version || exit 1; done
	$(MAKE) test-versions QUICK=-short VERSIONS='$(OTHERS:%=$(CURDIR)/bin/postgresql-%/bin)'
	$(MAKE) chaos CHAOS='-for 3m -seed 1 -clocks=false'
	$(MAKE) chaos CHAOS='-singles 6 -pairs 2 -parallel 4 -seed 1'
	@$(TRIED)

# In a namespace, on a Debian of its own in bin/debian. It needs root.
test-packages: build packages-deps ## the deb installed, upgraded and removed, by the words of the README
	$(SHORT) ./test/packages

packages-deps: $(TOOLS)/nfpm
	@scripts/install-deps.sh packages
	scripts/clean-debian.sh bin/debian

# Where docs/migrate-pacemaker.md is followed.
pacemaker-deps:
	scripts/clean-debian.sh bin/debian-pacemaker iproute2 procps corosync resource-agents pacemaker pacemaker-cli-utils pacemaker-resource-agents

test-frameworks: build ## Django, SQLAlchemy, ActiveRecord, TypeORM and others, compared with direct runs
	@scripts/install-deps.sh frameworks
	cd test/acceptance/frameworks/node && npm ci --ignore-scripts --no-audit --no-fund
	cd test/acceptance && $(TESTENV) go test $(FLAGS) ./frameworks

test-regress: build ## PostgreSQL's own regression suite, compared with a direct run: ten minutes
	@scripts/install-deps.sh regress
	scripts/regression-suite.sh bin/regression
	cd test/acceptance && PGPROXY_REGRESSION_SUITE=$(CURDIR)/bin/regression $(TESTENV) go test $(FLAGS) -timeout 1h ./regress

# SOAK='-length 1m -every 4s -clients 48 -seed 7' for a short one.
SOAK ?= -length 10m
soak: build ## ten minutes of 200 clients while passwords, tables and roles change
	@scripts/install-deps.sh frameworks
	cd test/acceptance/frameworks/node && npm ci --ignore-scripts --no-audit --no-fund
	cd test/acceptance && $(TESTENV) go test $(FLAGS) -timeout 2h -v ./soak $(SOAK)

lint: $(TOOLS)/.installed ## gofumpt, gofmt, go vet, staticcheck, apidiff and more, pinned in tools/go.mod
	@unformatted=$$($(TOOLS)/gofumpt -l .); if [ -n "$$unformatted" ]; then echo "not formatted by gofumpt:"; echo "$$unformatted"; exit 1; fi
	@# gofumpt has its own copy of Go's printer, which aligns some tables differently, and it skips testdata.
	@unformatted=$$("$$(go env GOROOT)/bin/gofmt" -l .) || exit 1; if [ -n "$$unformatted" ]; then echo "not formatted by gofmt (where gofumpt disagrees, split the table with an empty line):"; echo "$$unformatted"; exit 1; fi
	$(COMPILE) go vet -vettool=$(TOOLS)/vet ./...
	$(COMPILE) $(TOOLS)/apicheck tools/apicheck/ef1248a9.gz

$(TOOLS)/.installed: tools/go.mod tools/go.sum tools/vet/main.go $(wildcard tools/apicheck/*.go)
	GOBIN=$(TOOLS) go -C tools install tool ./vet ./apicheck
	go -C tools test -vet=off ./apicheck
	@touch $@

# BENCH=-quick: five minutes; BENCH=-targets: what has a target, a quarter of an hour;
# BENCH='-run "connect per" -systems pgbouncer,pgproxy' chooses; BENCH='-markdown docs/performance.md' puts the tables there.
bench: build ## pgbench next to other proxies, an hour and a half
	@scripts/install-deps.sh bench
	go run ./bench -pgproxy bin/pgproxy $(BENCH)

# CROWD='-crowd 500 -servers 5' for others.
CROWD ?= -crowd 5000 -servers 50
bench-clients5000: build ## 5,000 clients on 50 server connections, next to PgBouncer
	@scripts/install-deps.sh bench
	go run ./bench -pgproxy bin/pgproxy -run 'clients on' -o crowd.json $(CROWD)

# FAILOVER='-n 50 -scenario pause-leader -servers 2 -witness' for others;
# FAILOVER='-synchronous -clients 50' with failover.synchronous, which loses no row;
# FAILOVER='-n 10 -keep-going -markdown docs/reliability.md' puts the table there. It needs root.
FAILOVER ?= -n 10
bench-failover: build ## ten failovers of each kind: how long no write is acknowledged
	@scripts/install-deps.sh failover
	go run ./test/failover/measure -bin bin $(FAILOVER)

# CLIENTS='-clients 200 -failovers 20 -switchovers 20 -pool session -target pgproxy,pgpool'
# for others; about half a minute for each failover. It needs root.
CLIENTS ?= -clients 40 -failovers 3 -switchovers 3
bench-clients: build ## what clients of four drivers see of failovers and switchovers
	@scripts/install-deps.sh clients
	go run ./test/clients/measure -bin bin $(CLIENTS)

# CHAOS='-for 2h -seed 7' for others; CHAOS='-case sync/standby-walreceiver-stopped' for one partial failure. It needs root.
CHAOS ?= -singles 30 -pairs 12 -for 10m
chaos: build ## partial failures, then random faults on three hosts, until a rule does not hold
	@scripts/install-deps.sh failover
	go run ./test/failover/chaos -bin bin $(CHAOS)

# PARTIAL='-seed 7 -parallel 4' adds flags. It needs root.
chaos-partial: ## every single partial failure and 100 drawn pairs: half an hour
	$(MAKE) chaos CHAOS='-singles all -pairs 100 -parallel 8 -keep-going $(PARTIAL)'

# DAY='-for 1h -seed 7' for others. It needs root.
DAY ?= -rounds 30
day: build ## failovers, switchovers, copies and restarts while people work on the servers, then a restore
	@scripts/install-deps.sh failover
	go run ./test/failover/chaos -bin bin -day -clocks=false $(DAY)

# Four busy processes for each processor on every host. It needs root and a machine of its own.
# OVERLOAD='-for 2m -busy 2' for others.
OVERLOAD ?= -for 10m
overload: build ## ten minutes of clients on hosts that have too much to do
	@scripts/install-deps.sh failover
	go run ./test/failover/overload -bin bin $(OVERLOAD)

fuzz: ## every fuzz target, one after the other
	scripts/fuzz.sh $(FUZZTIME)

clean: ## removes what was built
	rm -rf bin dist
