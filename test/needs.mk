# The targets that test/suites.yaml names under "needs". Each installs, downloads or builds only what is missing.

.PHONY: epoll-tool release-tools race-build other-versions \
	$(addsuffix -deps,packages major lives hooks automation tools pacemaker patroni kubernetes extensions frameworks regress conversion)

deps-%:
	@scripts/install-deps.sh $*

epoll-tool:
	$(GOBUILD) -o $(TOOLS)/ ./test/epoll

release-tools: $(TOOLS)/.release

race-build:
	$(COMPILE) CGO_ENABLED=1 go build -race ./proxy

postgresql-%:
	scripts/postgres-version.sh $* bin/postgresql-$*

# The oldest and the newest released PostgreSQL. CONTRIBUTING.md says where the other versions are tested.
OTHERS ?= 13 18
OTHER_VERSIONS = $(OTHERS:%=$(CURDIR)/bin/postgresql-%/bin)
other-versions: $(OTHERS:%=postgresql-%)

# The tests boot a clean Debian from bin/debian in a namespace.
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

# The Debian system on which docs/production.md and docs/automation.md are tested.
tools-deps:
	scripts/clean-debian.sh bin/debian-tools dnf gnupg apt-utils rpm createrepo-c pgbackrest

# The Debian system on which the steps of docs/migrate-pacemaker.md are tested.
pacemaker-deps:
	scripts/clean-debian.sh bin/debian-pacemaker iproute2 procps corosync resource-agents pacemaker pacemaker-cli-utils pacemaker-resource-agents

# The Debian system on which the steps of docs/migrate-patroni.md are tested.
patroni-deps:
	scripts/clean-debian.sh bin/debian-patroni patroni python3-etcd etcd-server procps
	systemctl --quiet --root=bin/debian-patroni disable patroni.service etcd.service

kubernetes-deps:
	scripts/install-kubernetes.sh

extensions-deps:
	scripts/postgres-extensions.sh bin/extensions

frameworks-deps: deps-frameworks
	cd test/acceptance/frameworks/node && npm ci --ignore-scripts --no-audit --no-fund

regress-deps: deps-regress
	scripts/regression-suite.sh bin/regression

# The suite is that of the oldest server in the test, because a newer one has scripts that crash it.
conversion-deps: major-deps deps-regress
	scripts/regression-suite.sh bin/regression-oldest bin/debian

# The Debian system on which docs/automation.md is tested. cloud-init is off, and can read only local data.
automation-deps:
	scripts/clean-debian.sh bin/debian-automation ansible-core ansible-lint python3-apt openssh-client openssh-server cloud-init \
		gnupg apt-utils rpm createrepo-c
	touch bin/debian-automation/etc/cloud/cloud-init.disabled
	echo 'datasource_list: [NoCloud]' >bin/debian-automation/etc/cloud/cloud.cfg.d/90-local.cfg
	rm -rf bin/debian-automation/etc/apt/sources.list bin/debian-automation/usr/share/doc/git # its Go example would become a package of this module
