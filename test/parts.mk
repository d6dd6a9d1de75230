# The parts of make test-all. Each part installs what it needs and takes under 30 minutes on two CPUs.
#
# A new long test needs no entry here. A package that no part names belongs to "units" or, below test/, to "setups",
# unless NO_RACE puts it into "units".
# Where several parts share a package, one of them runs all tests that the others do not select.

PARTS := $(shell sed -n 's/^part-\([a-z-]*\):.*/\1/p' test/parts.mk)
.PHONY: $(PARTS:%=part-%)

# RELEASE_PARTS and .ci/run may take three hours together. CONTRIBUTING.md says when to run each of the others.
RELEASE_PARTS = units agent proxy sessions robustness simulation failover maintenance member-races two-hosts upgrades packages

# NAMED are the packages below test/ that have parts of their own.
NAMED     = transparency differential drivers robustness simulation failover clients patroni migration packages storage \
	applications extensions helm conversion
TWO_HOSTS = TwoHosts|Takeover|PrimaryContinues|^TestFence
# MAINTENANCE selects the tests in which an operator changes the configuration, adds a host or restarts one.
MAINTENANCE = ^TestShared|^TestConfig|^TestHost|^TestInvalidRule|^TestWitnessJoins|^TestRestart|^TestStopServes|^TestOperatingSystem

deps-%:
	@scripts/install-deps.sh $*

# The timers of a synctest bubble share one context of the race detector, which can crash if two threads run them at once
# (Go 1.26). The watchdog's tests have enough timers for that, so they get one thread.
part-units: build deps-test deps-failover test-parser
	$(RACE) $$(go list $(addprefix ./,health pcp) $(UNITS) | grep -v -e /failover/agent$$ -e /watchdog$$ $(NO_RACE))
	$(RACE) -cpu 1 ./watchdog
	$(GOTEST) $$(go list ./... | grep $(NO_RACE))

part-agent: deps-test deps-failover
	$(RACE) ./failover/agent

part-proxy: deps-test
	$(RACE) ./proxy ./proxy/session

part-sessions: deps-test
	$(RACE) $(addprefix ./test/,transparency differential drivers)

part-robustness: deps-test
	$(RACE) ./test/robustness

part-epoll-races: deps-test $(TOOLS)/epoll
	$(RACE) -short -exec $(TOOLS)/epoll $(SESSIONS)
	$(RACE) -short -exec $(TOOLS)/epoll ./test/routing

part-variants: deps-test test-epoll test-tuned

part-random: build deps-test
	$(GOTEST) -timeout 30m ./test/differential -run TestRandom -random 200s -seed 0 -restarts

# Each schedule has one goroutine, and the simulation runs fewer schedules under the race detector.
part-simulation:
	$(LESS_GC) $(GOTEST) ./test/simulation

# A build with the race detector leaves out the tests that measure memory.
part-setups: build deps-test deps-failover
	$(RACE) -p 1 $$(go list ./test/... | grep -v $(NAMED:%=-e /test/%$$) $(NO_RACE))
	$(GOTEST) -p 1 $$(git grep -l '^//go:build !race' '*_test.go' | grep -v norace_test | sed 's|\(.*\)/.*|./\1|' | sort -u)

part-failover: build deps-failover
	$(GOTEST) -timeout 40m ./test/failover -skip '$(TWO_HOSTS)|$(MAINTENANCE)|^TestCables|^TestUpgrade|^TestProtectedSlot|^TestSites'

part-maintenance: build deps-failover
	$(GOTEST) -timeout 40m ./test/failover -run '$(MAINTENANCE)'

# The members run with the race detector through failovers, a switchover, a rebuild, reloads and a stop.
part-member-races: deps-test deps-failover
	$(RACE) ./internal/testing/build
	$(RACE) ./test/failover -run '^TestThreeHosts$$|^TestRunningInstallation$$'

part-two-hosts: build deps-failover
	$(GOTEST) -timeout 40m ./test/failover -run '$(TWO_HOSTS)'

part-sites: build deps-failover
	$(GOTEST) -timeout 40m ./test/failover -run '^TestSites'

part-cables: build deps-failover
	$(GOTEST) -timeout 40m ./test/failover -run '^TestCables'

part-upgrades: build deps-failover
	$(GOTEST) -timeout 40m ./test/failover -run '^TestUpgrade'
	$(MAKE) chaos CHAOS='-for 3m -seed 1 -clocks=false -upgrade'

part-versions: deps-test deps-failover other-versions
	$(MAKE) test-versions VERSIONS='$(OTHER_VERSIONS)'

MORE_VERSIONS = 14 16 19
part-more-versions: build major-deps
	$(MEMORY) $(MAKE) part-versions QUICK=-short OTHERS='$(MORE_VERSIONS)'
	for version in $(MORE_VERSIONS); do \
		PGPROXY_POSTGRES=$(CURDIR)/bin/postgresql-$$version/bin $(MEMORY) $(SHORT) ./test/transparency || exit 1; \
	done
	$(GOTEST) ./test/packages -run '^TestMajorNewest'

part-clients: build deps-clients deps-failover
	$(GOTEST) -timeout 40m ./test/clients
	$(RACE) ./test/clients -run '^TestManyClients'

part-patroni: deps-patroni
	$(RACE) ./test/patroni

part-patroni-newest: build deps-patroni
	$(GOTEST) -timeout 30m ./test/patroni -newest

part-helm: build deps-test
	scripts/install-kubernetes.sh
	$(GOTEST) ./test/helm

part-migration: build
	@scripts/install-deps.sh migration
	$(GOTEST) -timeout 30m ./test/migration

part-packages: build packages-deps hooks-deps tools-deps
	$(GOTEST) -timeout 40m ./test/packages -skip '^TestMonth|^TestFrom|^TestMajor|^TestLives'

part-procedures: build packages-deps pacemaker-deps patroni-deps
	$(GOTEST) -timeout 40m ./test/packages -run '^TestMonth|^TestFrom'

part-major: build major-deps
	$(GOTEST) -timeout 40m ./test/packages -run '^TestMajor' -skip '^TestMajorNewest|^TestMajorInterrupted|^TestMajorLayouts|^TestMajorByHand'

part-major-layouts: build major-deps
	$(GOTEST) -timeout 40m ./test/packages -run '^TestMajorLayouts|^TestMajorByHand'

# The suite is that of the oldest server in the test, because a newer one has scripts that crash it.
part-conversion: major-deps deps-regress
	scripts/regression-suite.sh bin/regression-oldest bin/debian
	PGPROXY_REGRESSION_SUITE=$(CURDIR)/bin/regression-oldest $(GOTEST) -timeout 30m ./test/conversion

part-major-faults: build major-deps
	$(GOTEST) -timeout 40m ./test/packages -run '^TestMajorInterrupted'

# Each run draws other lives, unless LIFE_SEED is set. All three parts, and a second try, get the same seed.
LIFE_SEED := $(or $(LIFE_SEED),$(shell date +%s))
LIVES      = $(GOTEST) -timeout 40m ./test/packages -parallel 2 -life-seed $(LIFE_SEED)
part-lives: build lives-deps
	$(LIVES) -run '^TestLives$$/0[1-4]'

part-more-lives: build lives-deps
	$(LIVES) -run '^TestLives$$/0[5-8]'

part-last-lives: build lives-deps
	$(LIVES) -run '^TestLives$$/(09|1[0-2])'

part-storage: build deps-test deps-failover
	$(GOTEST) -timeout 40m ./test/storage -skip '^TestReal'

# The virtual machines need all CPUs.
part-drbd: build deps-test deps-failover packages-deps
	$(GOTEST) -timeout 40m ./test/storage -run '^TestReal'

part-chaos:
	$(MAKE) chaos CHAOS='-for 2m -seed 1 -clocks=false -async'
	$(MAKE) chaos CHAOS='-day -clocks=false -rounds 10 -seed 1'
	$(MAKE) chaos CHAOS='-crowds 1 -silences 3 -seed 1'

part-busy:
	$(MAKE) chaos CHAOS='-busy 3 -seed 1 -keep-going'

# Each run draws other installations.
part-installations:
	$(MAKE) chaos CHAOS='-installations 5 -keep-going'

SLOT_ROUNDS = -seed 1 -rounds 20 -faults server-killed@primary,host-lost@primary,host-cut,promote,recover
part-slots: build deps-failover
	for version in 17 18; do \
		scripts/postgres-version.sh $$version bin/postgresql-$$version && \
			PGPROXY_POSTGRES=$(CURDIR)/bin/postgresql-$$version/bin $(GOTEST) ./test/failover -run '^TestProtectedSlot' || exit 1; \
	done
	$(MAKE) chaos CHAOS='-installation three/strict/subscriber-17 $(SLOT_ROUNDS)'
	$(MAKE) chaos CHAOS='-installation witness/on/subscriber-18 $(SLOT_ROUNDS)'

part-extensions: build deps-test
	scripts/postgres-extensions.sh bin/extensions
	PGPROXY_POSTGRES=$(CURDIR)/bin/extensions/bin $(GOTEST) ./test/extensions

part-frameworks: build
	@scripts/install-deps.sh frameworks
	cd test/acceptance/frameworks/node && npm ci --ignore-scripts --no-audit --no-fund
	cd test/acceptance && $(TESTENV) go test $(FLAGS) ./frameworks

part-applications: build deps-applications
	$(GOTEST) -v ./test/applications

part-regress: build
	@scripts/install-deps.sh regress
	scripts/regression-suite.sh bin/regression
	cd test/acceptance && PGPROXY_REGRESSION_SUITE=$(CURDIR)/bin/regression $(TESTENV) go test $(FLAGS) -timeout 1h ./regress

part-soak: soak

part-fuzz:
	scripts/fuzz.sh 1m

part-vulnerabilities: $(TOOLS)/.release
	$(TOOLS)/govulncheck $${VULNDB:+-db "$$VULNDB"} ./...
