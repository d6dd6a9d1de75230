# nfpm configuration for the package pgproxy-demo. scripts/package.sh stages the files.
name: pgproxy-demo
arch: ${PACKAGE_ARCH}
platform: linux
version: ${PACKAGE_VERSION}
section: database
priority: optional
maintainer: pgproxy's developers <pgproxy@users.noreply.github.com>
homepage: https://github.com/pgproxy/pgproxy
license: PostgreSQL
description: |
  three PostgreSQL hosts with pgproxy on one machine
  The command "pgproxy demo" runs three hosts in network namespaces, where you
  can inject failures. It is for evaluating pgproxy, not for database hosts.
rpm: {buildhost: localhost}
contents:
  - {src: bin/pgproxy-demo, dst: /usr/bin/pgproxy-demo, file_info: {mode: 0755}}
  - {src: man/pgproxy-demo.1.gz, dst: /usr/share/man/man1/pgproxy-demo.1.gz, file_info: {mode: 0644}}
  - {src: demo-doc/, dst: /usr/share/doc/pgproxy-demo, type: tree}
overrides:
  deb:
    depends: [pgproxy, postgresql, iproute2, util-linux]
  rpm:
    depends: [pgproxy, postgresql-server, iproute, util-linux]
