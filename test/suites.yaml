# Every test suite. make suites lists them, and make test-all PART=NAME runs one.
#
# name     A suite installs what it needs, and takes under 30 minutes on two CPUs.
# part     A name that selects several suites together.
# stage    commit   make test, and so continuous integration
#          ci       make test-ci, the rest of continuous integration
#          release  make test-release. These suites get no second try.
#          change   make test-all
#          search   make test-all. These look for new bugs, so no change to the product selects them.
#          subset   It only repeats some tests of another suite, for a target of its own.
#          bench    make bench
# takes    The usual duration on two CPUs, without downloads. Each run prints the actual one.
# needs    Targets of the Makefile. Nearly all suites also need root.
# folders  The packages and files that the suite tests. A change to them makes make test-changed run the whole suite.
#          The suite's own tests, their rigs and the pages that they read need no entry.
# uses     The packages whose tests or program a shell step starts. Without it, every file is an input of such a suite.
# draw     Values of which each run takes one, or each with ALL=1. A step runs once for each, which it calls $DRAWN.
# steps    test     packages for go test, with optional run, skip and further flags
#          shell    a command instead. $RUN_SEED is new in each run, and the same for all its suites.
#          env      variables
#          with     short: leave out the long tests, and fix the seeds; race: use the race detector;
#                   epoll: forbid io_uring; memory: keep the servers' files in memory;
#                   parallel: run at the same time as the neighboring steps that have it too
#          repeats  a suite that runs these tests too. A run that has that suite leaves the step out.
#
# In a list of paths, "x/..." includes everything below x, and "-x" is an exception. Where several suites share a
# package, one of them runs all tests that the others do not select, so a new test needs no entry.

names:
  # The product by topic. A new package must be in one of these lists.
  sessions: proxy proxy/core proxy/pool proxy/console proxy/internal/... internal/postgres/pgwire internal/postgres/signalsql
  sockets: >-
    proxy/netpoll proxy/admission proxy/auth proxy/backend internal/host/certfile internal/host/cpulimit
    internal/host/exhaustion internal/host/osuser internal/network/halfopen internal/network/unixsocket
    internal/postgres/loginlog internal/postgres/pgaddr
  routing: lb internal/routing
  decisions: >-
    failover failover/agent/plan failover/internal/... internal/cluster internal/cluster/cause internal/cluster/planned
    internal/cluster/timing watchdog/lease watchdog/takeover
  members: >-
    cmd/pgproxy/internal/member watchdog watchdog/vip health internal/outcome internal/host/suspend
    internal/joining/identity internal/network/dialfault internal/network/hostnames internal/postgres/pgprobe
  agent: >-
    failover/agent/... internal/cluster/readiness internal/host/atomicfile internal/host/run internal/host/volumes
    internal/postgres/claim internal/postgres/keepalive internal/postgres/libpq internal/postgres/pgconf
    internal/postgres/pgdata internal/postgres/pgproc internal/postgres/pgwal
  disk: failover/drbd internal/cluster/diskowner
  setup: cmd/pgproxy/internal/setup/... internal/joining/founding internal/joining/invite internal/postgres/hbablock
  operator: >-
    cmd/pgproxy cmd/pgproxy-pcp configs pcp/... internal/cluster/diagnosis internal/cluster/public internal/hook
    internal/host/secretfile
  basics: >-
    cmd/pgproxy/internal/logqueue cmd/pgproxy/internal/redact internal/text/... internal/host/inputlimit
    internal/logthrottle internal/notify internal/sleep internal/postgres/sqlquote internal/version

  # Narrower topics. "x..." includes every path that begins with x.
  packaging: >-
    packaging/... -packaging/site/... systemd/... scripts/package.sh scripts/clean-debian.sh tools/package/... tools/image
  major: >-
    internal/postgres/pgupgrade cmd/pgproxy/internal/setup/upgrade failover/agent/upgrade... pcp/upgrade...
    cmd/pgproxy/upgrade.go cmd/pgproxy/internal/member/upgrade.go failover/decide_upgrade.go
    failover/agent/plan/upgrade.go internal/cluster/upgrade.go pcp/cli/upgrade.go scripts/upgrade-versions.sh
  programs: >-
    failover/agent failover/agent/internal/local failover/agent/internal/datadir scripts/postgres-version.sh
    scripts/debian-programs.sh
  links: watchdog/... -watchdog/takeover internal/cluster/timing
  chaos: test/failover/chaos
  version_tests: failover/agent/... test/failover test/routing

  # Selections of tests.
  session_tests: proxy test/robustness test/transparency test/differential test/drivers test/routes
  session_simulations: ^TestFeeds$|^Test(Pooled|Unopened|UntilWrite)Simulation$
  # In these tests, sessions share connections, or wake or end each other.
  loop_tests: ^Test(SessionsUseSeveralLoops|SessionsMove|SessionsWithTLS|CancelStorm|CancelOfWhatWaits|CutBytes|ListenersShareAConnection|LeaseOfAPipeline|WaitingTakesNoGoroutine|Drain|Pause|Suspension)$
  rig_tests: internal/testing/... test/failover/scenario test/failover/internal/... test/secondtry test/stress test/mutations
  two_hosts: TwoHosts|Takeover|PrimaryContinues|^TestFence
  maintenance: ^TestShared|^TestConfig|^TestHost|^TestInvalidRule|^TestWitnessJoins|^TestRestart|^TestStopServes|^TestOperatingSystem

suites:
  - name: lint
    about: formatting, go vet, staticcheck, the Go API of pcp, the directions of imports, and this table
    stage: commit
    takes: 1m
    folders: "*.go go.mod go.sum tools/go.mod tools/go.sum tools/api/check.sh tools/api/pcp.gz tools/api/page.gz test/suites.yaml test/needs.mk Makefile"
    steps:
      - shell: make lint
      - test: internal/archtest test/suites
      - {test: test/failover/scenario test/failover/internal/partial, run: ^TestAllowedWaits$|^TestManualListsEachException$}

  - name: short
    about: the short tests of the product's packages, wire scripts, the commands and the manual
    stage: commit
    takes: 4m
    needs: build deps-test
    folders: >-
      $sessions $sockets $routing $decisions $members $agent $disk $setup $operator $basics cmd/pgproxy-demo
      configs/importer internal/patroni internal/postgres/pgupgrade proxy/testdata/wire/... deploy/... packaging/... systemd/...
      scripts/... go.mod go.sum Makefile
    steps:
      # The slowest packages start first, so that they do not run alone at the end.
      - test: >-
          proxy test/transparency watchdog test/operations health pcp/... bench cmd/... configs/... failover/...
          internal/... lb proxy/... watchdog/... test/document test/failover/measure test/site
          -failover/agent -internal/testing/... -internal/archtest
        skip: $session_simulations
        with: [short, memory]
        env: GOGC=400

  - name: plain
    about: the short tests that need no server, no namespace and no program other than Go
    stage: subset
    takes: 1m
    steps:
      - test: >-
          watchdog watchdog/lease watchdog/takeover proxy/core proxy/pool proxy/internal/... configs/... failover
          failover/agent/plan internal/archtest internal/cluster/... internal/joining/... internal/hook internal/outcome
          internal/patroni internal/postgres/pgwire test/suites
        with: [short]

  - name: ci-computing
    about: short simulations of clusters and sessions, and the work per statement
    stage: ci
    takes: 40s
    folders: $decisions $disk $routing proxy/core internal/postgres/pgwire
    steps:
      - {test: test/simulation test/work proxy/core, with: [short], env: GOGC=400}

  # The distribution of reads depends on how fast the standbys replay WAL, and the interventions have short waits. So no
  # other package runs at the same time.
  - name: ci-routing
    about: where reads go, and drawn interventions in pipelined sessions
    stage: ci
    takes: 1m40s
    needs: build deps-test
    folders: $sessions $routing health
    steps:
      - {test: test/routing, with: [short, memory]}
      - {test: test/differential, run: ^TestInterventions$, with: [short, memory]}

  - name: ci-failover
    about: the common failures and operations on three hosts
    stage: ci
    takes: 2m30s
    needs: build deps-test deps-failover
    folders: $decisions $members $agent $operator proxy
    steps:
      - {test: test/failover, with: [short, memory], flags: -parallel 3}

  - name: ci-patroni
    about: a frozen leader of real Patroni
    stage: ci
    takes: 30s
    needs: build deps-patroni
    folders: internal/patroni failover cmd/pgproxy/internal/member
    steps:
      - {test: test/patroni, with: [short]}

  - name: ci-servers
    about: the short tests that start many servers, from the agent and the drivers to load balancers and the rigs
    stage: ci
    takes: 3m
    needs: build deps-test deps-failover
    folders: $sessions $sockets $routing $decisions $members $agent $disk $operator
    steps:
      - test: >-
          failover/agent test/robustness test/differential test/drivers test/storage test/routes test/balancer test/cloud
          test/clusters $rig_tests
        skip: ^TestInterventions$
        with: [short, memory]

  - name: ci-races
    about: pools, event loops and other concurrent packages, with the race detector
    stage: ci
    takes: 30s
    needs: deps-test
    folders: proxy/pool proxy/backend proxy/netpoll proxy/internal/...
    steps:
      - test: proxy/pool proxy/backend proxy/netpoll proxy/internal/... internal/hook internal/patroni internal/outcome
        with: [race, short]

  - name: ci-loops
    about: a few tests of sessions with the race detector on both drivers, and with one event loop
    stage: ci
    takes: 1m
    needs: deps-test epoll-tool
    folders: $sessions proxy/netpoll test/epoll internal/testing/noring
    steps:
      - {test: proxy, run: $loop_tests, with: [race, short, memory]}
      - {test: proxy, run: $loop_tests, with: [race, short, memory, epoll]}
      - {test: proxy, run: $loop_tests, with: [short, memory], env: PGPROXY_TEST_LOOPS=1}

  - name: ci-packages
    about: installation, upgrade and removal of the deb, a short life following the manual, and a few acts of operators
    stage: ci
    takes: 3m30s
    needs: build packages-deps
    folders: $setup $packaging cmd/pgproxy internal/cluster
    steps:
      - {test: test/packages, with: [short]}

  - name: ci-newest
    about: a failover, a switchover and a rebuild on the newest released PostgreSQL
    stage: ci
    takes: 20s
    needs: build deps-failover postgresql-18
    folders: $programs
    steps:
      - test: test/failover
        run: ^TestThreeHosts$/^(kill-primary|promote|recover-deleted)$
        with: [short, memory]
        env: PGPROXY_POSTGRES=$PWD/bin/postgresql-18/bin

  - name: parser
    part: units
    about: the classifier, compared with PostgreSQL's own parser
    stage: release
    takes: 2m
    folders: lb lb/pgquerytest lb/testdata/corpus/...
    steps:
      - {shell: go -C lb/pgquerytest vet ./..., env: CGO_ENABLED=1}
      - {test: lb/pgquerytest, env: CGO_ENABLED=1}

  - name: units
    about: all tests of most packages, with the race detector, and those of the rigs
    stage: release
    takes: 14m
    needs: build deps-test deps-failover
    folders: go.mod go.sum
    steps:
      - test: >-
          health pcp/... bench cmd/... configs/... failover/... internal/... lb proxy/... watchdog/...
          -proxy -proxy/core -failover/agent -watchdog -internal/testing/... -cmd/pgproxy-demo
        skip: ^TestDrawnRestores$
        with: [race]
      # The timers of a synctest bubble share one context of the race detector, which can crash if two threads run them
      # at once (Go 1.26). The watchdog's tests have enough timers for that, so they get one thread.
      - {test: watchdog, with: [race], flags: -cpu 1}
      # The detector would see only test code here, and the demo's members have the default timers.
      - test: $rig_tests test/failover/measure test/document cmd/pgproxy-demo

  - name: agent
    about: the agent on real servers, with the race detector
    stage: release
    takes: 9m
    needs: deps-test deps-failover
    folders: $agent
    steps:
      - {test: failover/agent, with: [race]}

  - name: proxy
    about: sessions and their state machine, with the race detector
    stage: release
    takes: 15m
    needs: deps-test
    folders: $sessions $sockets
    steps:
      - {test: proxy proxy/core, with: [race]}

  - name: sessions
    about: scripted sessions, random sessions and real drivers, compared with a direct connection
    stage: release
    takes: 11m
    needs: deps-test
    folders: $sessions $routing proxy/testdata/wire/...
    steps:
      - {test: test/transparency test/differential test/drivers, skip: ^TestConnectingPage$|^TestPools, with: [race]}

  - name: robustness
    about: clients that stall, vanish, flood or send malformed messages
    stage: release
    takes: 5m
    needs: deps-test
    folders: proxy proxy/pool $sockets
    steps:
      - {test: test/robustness, with: [race]}

  - name: simulation
    about: the safety rules in thousands of simulated schedules
    stage: release
    takes: 8m
    folders: $decisions $disk
    steps:
      # Each schedule has one goroutine, so the race detector would add nothing.
      - {test: test/simulation, env: GOGC=400}

  - name: failover
    about: common and rare failures on three hosts
    stage: release
    takes: 9m
    needs: build deps-test deps-failover
    folders: $decisions $members $agent
    steps:
      - test: test/failover
        skip: $two_hosts|$maintenance|^TestCables|^TestUpgrade|^TestProtectedSlot|^TestSites
        with: [memory]
        flags: -parallel 4 # Five of these clusters at a time raise the load above 10 on two CPUs.

  - name: maintenance
    about: an operator changes the configuration, adds a host or restarts one
    stage: release
    takes: 6m
    needs: build deps-failover
    folders: $decisions $agent cmd/pgproxy/internal/member configs pcp pcp/cli internal/postgres/hbablock
    steps:
      # Five of these clusters at a time raise the load above 10 on two CPUs.
      - {test: test/failover, run: $maintenance, with: [memory], flags: -parallel 2}

  - name: member-races
    about: failovers, a switchover, a rebuild, reloads and a stop, with the race detector in the members
    stage: release
    takes: 3m
    needs: deps-test deps-failover
    folders: $members $agent failover pcp
    steps:
      - {test: internal/testing/build, with: [race]}
      - {test: test/failover, run: ^TestThreeHosts$|^TestRunningInstallation$, with: [race], flags: -parallel 1}

  - name: two-hosts
    about: two hosts with a witness, a fence, primary_continues or a takeover
    stage: release
    takes: 4m
    needs: build deps-failover
    folders: $decisions $members
    steps:
      - test: test/failover
        run: $two_hosts
        with: [memory]
        flags: &clusters -parallel 5 # Each cluster uses about a quarter of a CPU.

  - name: upgrades
    about: members of the last release next to new ones, and an older cluster that is stopped and started
    stage: release
    takes: 9m
    needs: build deps-failover
    folders: internal/cluster watchdog
    uses: $chaos
    steps:
      - {test: test/failover, run: ^TestUpgrade}
      - shell: make chaos CHAOS='-for 3m -seed 1 -clocks=false -upgrade'

  - name: packages
    about: init, join, leave, restore, hooks and repositories on booted hosts, following the manual
    stage: release
    takes: 22m
    needs: build major-deps hooks-deps tools-deps
    folders: $setup $packaging internal/hook scripts/sign-release.sh
    steps:
      - {test: test/packages, skip: ^TestMonth|^TestFrom|^TestMajor|^TestLives|^TestActs$|^TestForm|^TestAutomation}

  - name: automation
    about: pgproxy form on booted hosts, by hand, with Ansible and with cloud-init
    stage: release
    takes: 4m
    needs: build packages-deps automation-deps
    folders: $setup deploy/ansible/...
    steps:
      - {test: test/packages, run: ^TestForm|^TestAutomation}

  - name: restores
    about: drawn restores with pgBackRest, Barman and pg_basebackup, on PostgreSQL 13 to 19
    stage: release
    takes: 3m
    needs: deps-failover deps-restore postgresql-13 postgresql-14 postgresql-16 postgresql-17 postgresql-18 postgresql-19
    folders: internal/postgres/pgwal internal/postgres/pgproc cmd/pgproxy/internal/setup/restore
    steps:
      - test: cmd/pgproxy/internal/setup/restore
        run: ^TestDrawnRestores$
        with: [memory]
        flags: -restores 36 -postgres "$(printf '%s\n' "$PWD"/bin/postgresql-1[346789]/bin | paste -sd,)"

  - name: trials
    about: the trial start on PostgreSQL 13 to 19
    stage: release
    takes: 1m30s
    needs: deps-test postgresql-13 postgresql-14 postgresql-16 postgresql-17 postgresql-18 postgresql-19
    folders: failover/agent/internal/check failover/agent/internal/local
    steps:
      - {test: failover/agent, run: ^TestTrialStart$, env: PGPROXY_POSTGRES=$PWD/bin/postgresql-13/bin}
      - {test: failover/agent, run: ^TestTrialStart$, env: PGPROXY_POSTGRES=$PWD/bin/postgresql-14/bin}
      - {test: failover/agent, run: ^TestTrialStart$, env: PGPROXY_POSTGRES=$PWD/bin/postgresql-16/bin}
      - {test: failover/agent, run: ^TestTrialStart$, env: PGPROXY_POSTGRES=$PWD/bin/postgresql-17/bin}
      - {test: failover/agent, run: ^TestTrialStart, env: PGPROXY_POSTGRES=$PWD/bin/postgresql-18/bin}
      - {test: failover/agent, run: ^TestTrialStart, env: PGPROXY_POSTGRES=$PWD/bin/postgresql-19/bin}

  - name: short-setups
    about: short runs of clients, of two clusters, of epoll and of real DRBD
    stage: release
    takes: 2m30s
    needs: build deps-test deps-failover packages-deps epoll-tool
    folders: proxy proxy/netpoll proxy/pool pcp/pgpool cmd/pgproxy/internal/member $disk
    steps:
      - {test: test/clients, with: [short], repeats: clients}
      - {test: test/clusters, run: TestManagedFailover, repeats: setups}
      - {test: test/drivers, with: [short, memory, epoll], repeats: epoll-races}
      - {test: test/storage, run: TestRealTakeover$, repeats: drbd}

  - name: short-versions
    about: short runs of the agent and of failovers on PostgreSQL 13 and 18
    stage: release
    takes: 5m
    needs: deps-test deps-failover other-versions
    folders: $agent $programs
    uses: $version_tests
    steps:
      - shell: make test-versions QUICK=-short VERSIONS='$(OTHER_VERSIONS)'
        with: [memory]

  - name: short-chaos
    about: a few rounds of random faults, of drawn installations and of partial failures
    stage: release
    takes: 3m
    needs: build deps-failover
    folders: $decisions $members $agent
    uses: $chaos
    steps:
      - {shell: make chaos CHAOS='-for 30s -seed 1 -clocks=false', with: [memory]} # it draws overload
      - {shell: make chaos CHAOS='-seed 1 -installation fence/own-files -faults host-lost@primary', with: [memory, parallel]}
      - shell: make chaos CHAOS='-seed 1 -installation witness/strict/three-networks -faults disk-restored@primary,reload'
        with: [memory, parallel]
      - {shell: make chaos CHAOS='-seed 1 -installation three/off -faults standby-first/standby-missing', with: [memory, parallel]}
      - {shell: make chaos CHAOS='-singles 3 -pairs 1 -parallel 2 -seed 1', with: [memory]}

  - name: epoll-races
    about: the short tests of sessions on epoll, with the race detector
    stage: change
    takes: 15m
    needs: deps-test epoll-tool
    folders: proxy proxy/netpoll proxy/pool
    steps:
      - {test: $session_tests, with: [race, short, epoll]}
      - {test: test/routing, with: [race, short, epoll]}

  - name: epoll
    part: variants
    about: the short tests of sessions with io_uring forbidden, as in a container
    stage: change
    takes: 8m
    needs: build deps-test epoll-tool
    folders: $sockets
    steps:
      - {test: $session_tests -test/robustness, with: [short, epoll], repeats: epoll-races}
      - {test: test/routing, with: [short, epoll], repeats: epoll-races}
      # With the race detector, the tests of robustness allow five times as much memory.
      - {test: test/robustness test/clients, with: [short, epoll], flags: -p 1}

  - name: tuned
    part: variants
    about: sessions with until_write, and with pool.prepare replacing constants at first sight
    stage: change
    takes: 10m
    needs: build deps-test
    folders: $sessions
    steps:
      - {test: test/transparency test/drivers test/differential, skip: ^TestConnectingPage$|^TestPools, env: PGPROXY_TEST_TUNED=1}

  - name: setups
    about: routing, routes, the operator's commands, several clusters, load balancers and cloud set-ups
    stage: change
    takes: 25m
    needs: build deps-test deps-failover
    folders: $routing $operator cmd/pgproxy/internal/member proxy/internal/... proxy/admission
    steps:
      - test: test/balancer test/cloud test/clusters test/operations test/routes test/routing test/work
        with: [race]
        flags: -p 1
      # A build with the race detector leaves out the tests that measure memory.
      - {test: proxy/core test/balancer test/clusters watchdog, flags: -p 1}

  - name: sites
    about: failovers, maintenance and disasters at two and three sites with a round trip of 40 ms
    stage: change
    takes: 10m
    needs: build deps-failover
    folders: $links failover
    steps:
      - {test: test/failover, run: ^TestSites}

  - name: cables
    about: each cable and each pair of cables of two hosts with three networks
    stage: change
    takes: 5m
    needs: build deps-failover
    folders: $links
    steps:
      - {test: test/failover, run: ^TestCables, with: [memory], flags: *clusters}

  - name: versions
    about: the agent and failovers on PostgreSQL 13 or 18
    stage: change
    takes: 7m
    needs: deps-test deps-failover postgresql-13 postgresql-18
    folders: $programs
    uses: $version_tests
    draw: [13, 18]
    steps:
      - shell: make test-versions VERSIONS=$PWD/bin/postgresql-$DRAWN/bin

  - name: more-versions
    about: short runs on PostgreSQL 14, 16 or 19, and an upgrade to 19
    stage: change
    takes: 9m
    needs: build deps-test deps-failover major-deps postgresql-14 postgresql-16 postgresql-19
    folders: $programs
    uses: $version_tests
    draw: [14, 16, 19]
    steps:
      - shell: make test-versions QUICK=-short VERSIONS=$PWD/bin/postgresql-$DRAWN/bin
        with: [memory]
      - {test: test/transparency, with: [short, memory], env: PGPROXY_POSTGRES=$PWD/bin/postgresql-$DRAWN/bin}
      - {test: test/packages, run: ^TestMajorNewest}
      # These tests need a new version.
      - test: failover/agent test/routing
        run: ^Test(ConflictSlot|RepackSlot|FailoverSlots|TransactionTimeout|Postgres19|TrialStartWithIOUring)
        env: PGPROXY_POSTGRES=$PWD/bin/postgresql-19/bin
        flags: -p 1

  - name: clients
    about: what four drivers see of failovers and switchovers
    stage: change
    takes: 2m
    needs: build deps-clients deps-failover
    folders: proxy proxy/core failover/agent
    steps:
      - test: test/clients
      - {test: test/clients, run: ^TestManyClients, with: [race]}

  - name: patroni
    about: a frozen leader, a pause, changing members and failsafe mode, with real Patroni and etcd
    stage: change
    takes: 8m
    needs: deps-patroni
    folders: internal/patroni
    steps:
      - {test: test/patroni, with: [race]}

  - name: helm
    about: the chart in a real Kubernetes API server
    stage: change
    takes: 1m
    needs: build deps-test kubernetes-deps
    folders: deploy/helm/... scripts/install-kubernetes.sh
    steps:
      - test: test/helm

  - name: migration
    about: generated configurations of real PgBouncer and pgpool-II, compared with their imports
    stage: change
    takes: 15m
    needs: build deps-migration
    folders: configs/importer
    steps:
      - test: test/migration

  - name: procedures
    about: the manual's routine tasks, and the migrations from Pacemaker and Patroni
    stage: change
    takes: 12m
    needs: build packages-deps pacemaker-deps patroni-deps
    folders: $setup pcp/cli
    steps:
      - {test: test/packages, run: ^TestMonth|^TestFrom}

  - name: major
    about: major upgrades from PostgreSQL 13, 15 and 17 under systemd, with pgbench, psycopg and JDBC
    stage: change
    takes: 15m
    needs: build major-deps
    folders: $major
    steps:
      - test: test/packages
        run: ^TestMajor
        skip: ^TestMajorNewest|^TestMajorInterrupted|^TestMajorLayouts|^TestMajorByHand|^TestMajorPause$|^TestMajorLinkTime$/^2_GB$

  - name: major-times
    about: how long writes wait during major upgrades of up to 2 GB
    stage: bench
    takes: 10m
    needs: build major-deps
    steps:
      - {test: test/packages, run: ^TestMajorPause$|^TestMajorLinkTime$}

  - name: major-layouts
    about: a major upgrade on each layout, and one by hand
    stage: change
    takes: 6m
    needs: build major-deps
    folders: $major
    steps:
      - {test: test/packages, run: ^TestMajorLayouts|^TestMajorByHand}

  - name: major-faults
    about: each party of a major upgrade is killed in each phase
    stage: change
    takes: 13m
    needs: build major-deps
    folders: $major
    steps:
      - {test: test/packages, run: ^TestMajorInterrupted}

  - name: conversion
    about: the rehearsal of a major upgrade, compared with pg_upgrade
    stage: change
    takes: 10m
    needs: conversion-deps
    folders: internal/postgres/pgupgrade
    steps:
      - {test: test/conversion, env: PGPROXY_REGRESSION_SUITE=$PWD/bin/regression-oldest}

  - name: lives
    about: four drawn servers and their lives, from init to the uninstallation
    stage: change
    takes: 8m
    needs: build lives-deps
    folders: $setup scripts/minor-update.sh
    steps:
      - {test: test/packages, run: "^TestLives$/0[1-4]", flags: &lives "-parallel 2 -life-seed ${LIFE_SEED:-$RUN_SEED}"}

  - name: acts
    about: what operators and their tools do to a running host, and whether status names it
    stage: change
    takes: 20m
    needs: build packages-deps deps-failover
    folders: internal/cluster/readiness failover/agent/readiness... failover/agent/internal/check failover/agent/internal/local cmd/pgproxy/internal/member/readiness.go
    steps:
      - {test: test/packages, run: ^TestActs$, flags: "-act-seed ${ACT_SEED:-$RUN_SEED}"}

  - name: storage
    about: one server on two hosts, with a model of DRBD
    stage: change
    takes: 3m
    needs: build deps-test deps-failover
    folders: $disk
    steps:
      - {test: test/storage, skip: ^TestReal}

  - name: drbd
    about: real DRBD in virtual machines
    stage: change
    takes: 16m
    needs: build deps-test deps-failover packages-deps
    folders: $disk systemd/pgproxy-disk.service test/storage/pair/...
    steps:
      - {test: test/storage, run: ^TestReal, skip: ^TestRealPage}

  - name: drbd-manual
    about: the procedures of docs/drbd.md, on virtual machines with systemd and Pacemaker
    stage: change
    takes: 8m
    needs: build deps-test deps-failover packages-deps
    folders: $disk systemd/pgproxy-disk.service test/storage/pair/...
    steps:
      - {test: test/storage, run: ^TestRealPage}

  - name: chaos
    about: random faults with asynchronous replication, a day of work with an archive, a crowd, and silences
    stage: change
    takes: 12m
    folders: $decisions $members failover/agent/internal/archive proxy/pool
    uses: $chaos
    steps:
      - shell: make chaos CHAOS='-for 2m -seed 1 -clocks=false -async'
      - shell: make chaos CHAOS='-day -clocks=false -rounds 10 -seed 1'
      - shell: make chaos CHAOS='-crowds 1 -silences 3 -seed 1'

  - name: harmless
    about: shortages, a rate limit, WAL without commits, slow disks and slow DNS, each alone and with a crash
    stage: change
    takes: 8m
    needs: build deps-failover
    folders: $decisions $members failover/agent/internal/commits internal/host/exhaustion
    uses: $chaos
    steps:
      - shell: >-
          make chaos CHAOS='-seed 1 -parallel 2 -keep-going
          -case auto/primary-descriptors-short+primary-server-killed,auto/primary-descriptors-exhausted+primary-server-killed,auto/standby-memory-short+primary-host-lost'
        with: [memory]
      - shell: >-
          make chaos CHAOS='-seed 1 -parallel 2 -keep-going
          -case auto/all-connections-limited+primary-host-lost,auto/all-disk-slow+primary-host-lost,auto/all-dns-slow+primary-host-lost'
        with: [memory]
      # Only asynchronous replication consults failover.max_loss.
      - shell: make chaos CHAOS='-seed 1 -keep-going -case async/primary-maintenance-lagging+primary-host-lost,async/primary-load-open+primary-host-lost'
        with: [memory]

  - name: power
    about: power cuts of all hosts that drop unsynced writes, with staggered and slow starts
    stage: change
    takes: 13m
    folders: $decisions $members $agent
    uses: $chaos
    steps:
      - {shell: make chaos CHAOS='-power 4 -seed 1 -keep-going', with: [memory]}

  - name: busy
    about: operations and crashes with slow checkpoints, replay and recovery
    stage: change
    takes: 10m
    folders: failover $programs proxy/backend
    uses: $chaos
    steps:
      # This seed draws both synchronous and asynchronous replication. No seed draws five servers.
      - shell: make chaos CHAOS='-busy 3 -seed 4 -keep-going'
      - shell: >-
          make chaos CHAOS='-seed 1 -installation five/strict/own-files
          -faults slow-checkpoint+server-killed,slow-replay+host-lost,slow-recovery+recover'

  - name: slots
    about: logical slots through failovers, switchovers and rebuilds on PostgreSQL 17 and 18
    stage: change
    takes: 13m
    needs: build deps-failover postgresql-17 postgresql-18
    folders: >-
      failover/agent/internal/logical failover/agent/slots... failover/decide_logical.go failover/agent/plan/logical.go
      internal/cluster/logical... pcp/slots.go
    uses: $chaos
    steps:
      - test: test/failover
        run: ^TestProtectedSlot
        with: [memory, parallel]
        env: PGPROXY_POSTGRES=$PWD/bin/postgresql-17/bin
      - test: test/failover
        run: ^TestProtectedSlot
        with: [memory, parallel]
        env: PGPROXY_POSTGRES=$PWD/bin/postgresql-18/bin
      # A third cluster at the same time would raise the load above 10 on two CPUs.
      - shell: >-
          for installation in three/strict/subscriber-17 witness/on/subscriber-18; do
          make chaos CHAOS="-installation $installation -seed 1 -rounds 20
          -faults server-killed@primary,host-lost@primary,host-cut,promote,recover"; done
        with: [memory]

  - name: extensions
    about: the functions of real extensions
    stage: change
    takes: 1m
    needs: build deps-test extensions-deps
    folders: lb proxy/internal/catalog scripts/postgres-extensions.sh failover/agent/internal/check
    steps:
      - {test: test/extensions, env: PGPROXY_POSTGRES=$PWD/bin/extensions/bin}
      - test: failover/agent
        run: ^TestTrialStart$
        env: PGPROXY_POSTGRES=$PWD/bin/extensions/bin
        flags: -preload timescaledb,pg_cron,pgaudit,pg_stat_statements

  - name: frameworks
    about: Django, SQLAlchemy, ActiveRecord, TypeORM and others, compared with direct connections
    stage: change
    takes: 5m
    needs: build frameworks-deps
    folders: proxy/core test/acceptance/go.mod test/acceptance/go.sum
    steps:
      - test: test/acceptance/frameworks

  - name: applications
    about: MediaWiki, Redmine and Django's admin, with scripted users and a switchover
    stage: change
    takes: 4m
    needs: build deps-applications
    folders: proxy/core
    steps:
      - {test: test/applications, flags: -v}

  - name: regress
    about: PostgreSQL's regression suite, compared with a direct connection, also with pool.prepare and until_write
    stage: change
    takes: 15m
    needs: build regress-deps
    folders: proxy/core scripts/regression-suite.sh
    steps:
      - {test: test/acceptance/regress, env: PGPROXY_REGRESSION_SUITE=$PWD/bin/regression, flags: -timeout 1h}

  - name: site
    about: the manual as a site, searched in Chromium
    stage: change
    takes: 30s
    needs: deps-test
    folders: packaging/site/... scripts/site...
    steps:
      - test: test/site

  - name: connecting
    about: the snippets of docs/connecting.md, and their pools under overload, switchovers and crashes
    stage: change
    takes: 2m
    needs: build deps-frameworks
    folders: proxy/admission proxy/core proxy/pool
    steps:
      - {test: test/drivers, run: ^TestConnectingPage$|^TestPools}

  - name: vulnerabilities
    about: known vulnerabilities that pgproxy can reach; make release checks this too
    stage: change
    takes: 1m
    needs: release-tools
    folders: go.mod go.sum tools/release/...
    steps:
      - shell: bin/tools/govulncheck ${VULNDB:+-db "$VULNDB"} ./...

  - name: random
    about: random sessions with new seeds and restarts of the servers
    stage: search
    takes: 20m
    needs: build deps-test
    steps:
      - {test: test/differential, run: TestRandom|TestInterventionsDrawn|TestKeyedReads, flags: -random 200s -seed 0 -restarts}

  - name: fuzz
    about: every fuzz target for a minute
    stage: search
    takes: 21m
    steps:
      - shell: scripts/fuzz.sh 1m

  - name: mutations
    about: whether the tests of the safety decisions notice the absence of 100 drawn conditions
    stage: search
    takes: 1m
    steps:
      - shell: go run ./test/mutations -seed $RUN_SEED

  - name: soak
    about: 200 clients for ten minutes, while passwords, tables and roles change
    stage: search
    takes: 11m
    needs: build frameworks-deps
    steps:
      - {test: test/acceptance/soak, flags: "-timeout 2h -v ${SOAK:--length 10m}"}

  - name: installations
    about: faults and operations in five newly drawn installations
    stage: search
    takes: 20m
    steps:
      - shell: make chaos CHAOS='-installations 5 -keep-going'

  - name: more-harmless
    about: each harmless condition with a newly drawn host, mode and crash
    stage: search
    takes: 7m
    needs: build deps-failover
    steps:
      - {shell: make chaos CHAOS='-harmless 8 -parallel 2 -keep-going', with: [memory]}

  - name: more-lives
    about: the second four of twelve drawn lives
    stage: search
    takes: 20m
    needs: build lives-deps
    steps:
      - {test: test/packages, run: "^TestLives$/0[5-8]", flags: *lives}

  - name: last-lives
    about: the last four of twelve drawn lives
    stage: search
    takes: 20m
    needs: build lives-deps
    steps:
      - {test: test/packages, run: "^TestLives$/(09|1[0-2])", flags: *lives}

  - name: patroni-newest
    about: the tests of Patroni with the version in Debian's unstable release
    stage: search
    takes: 12m
    needs: build deps-patroni
    steps:
      - {test: test/patroni, flags: -newest}
