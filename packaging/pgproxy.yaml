# nfpm configuration for the package pgproxy. scripts/package.sh stages the files.
#
# The package contains no pgproxy.yaml, because no default would be right. The service can start after the operator
# has written /etc/pgproxy/pgproxy.yaml, and upgrades never prompt about a modified file.
#
# The package creates no user. The service runs as postgres, which PostgreSQL's packages create, or as the user that
# pgproxy init or join puts into a drop-in. systemd creates /var/lib/pgproxy and /run/pgproxy as the unit specifies.
name: pgproxy
arch: ${PACKAGE_ARCH}
platform: linux
version: ${PACKAGE_VERSION}
section: database
priority: optional
maintainer: pgproxy's developers <pgproxy@users.noreply.github.com>
homepage: https://github.com/pgproxy/pgproxy
license: PostgreSQL
description: |
  PostgreSQL proxy with pooling, load balancing and failover
  pgproxy pools connections, sends writes to the primary and balances reads
  across streaming standbys. Clients use one address, which keeps working when
  a server, proxy, host or network link fails. pgproxy promotes the best
  standby and brings the failed server back as a standby.
suggests: [postgresql]
rpm: {buildhost: localhost} # The default is the build machine's name.
contents:
  - {src: bin/pgproxy, dst: /usr/bin/pgproxy, file_info: {mode: 0755}}
  - {src: bin/pgproxy-pcp, dst: /usr/bin/pgproxy-pcp, file_info: {mode: 0755}}
  - {src: pgproxy.service, dst: /usr/lib/systemd/system/pgproxy.service, file_info: {mode: 0644}}
  - {src: pgproxy-disk.service, dst: /usr/lib/systemd/system/pgproxy-disk.service, file_info: {mode: 0644}}
  - {src: needrestart.conf, dst: /etc/needrestart/conf.d/pgproxy.conf, type: config|noreplace, file_info: {mode: 0644}}
  # This directory holds pgproxy.yaml and the secret files, which belong to the service's user and have mode 0600.
  # The directory belongs to root, because pgproxy-disk rejects a file that other users could replace.
  - {dst: /etc/pgproxy, type: dir, file_info: {mode: 0755}}
  - {src: man/pgproxy.1.gz, dst: /usr/share/man/man1/pgproxy.1.gz, file_info: {mode: 0644}}
  - {src: pgproxy.1.gz, dst: /usr/share/man/man1/pgproxy-pcp.1.gz, type: symlink}
  - {src: man/pgproxy.yaml.5.gz, dst: /usr/share/man/man5/pgproxy.yaml.5.gz, file_info: {mode: 0644}}
  - {dst: /usr/share/pgproxy, type: dir, file_info: {mode: 0755}}
  - {src: pgproxy.schema.json, dst: /usr/share/pgproxy/pgproxy.schema.json, file_info: {mode: 0644}}
  - {src: completions/pgproxy.bash, dst: /usr/share/bash-completion/completions/pgproxy, file_info: {mode: 0644}}
  - {src: completions/pgproxy-pcp.bash, dst: /usr/share/bash-completion/completions/pgproxy-pcp, file_info: {mode: 0644}}
  - {src: completions/pgproxy.fish, dst: /usr/share/fish/vendor_completions.d/pgproxy.fish, file_info: {mode: 0644}}
  - {src: completions/pgproxy-pcp.fish, dst: /usr/share/fish/vendor_completions.d/pgproxy-pcp.fish, file_info: {mode: 0644}}
  - {src: completions/pgproxy.zsh, dst: /usr/share/zsh/vendor-completions/_pgproxy, packager: deb, file_info: {mode: 0644}}
  - {src: completions/pgproxy-pcp.zsh, dst: /usr/share/zsh/vendor-completions/_pgproxy-pcp, packager: deb, file_info: {mode: 0644}}
  - {src: completions/pgproxy.zsh, dst: /usr/share/zsh/site-functions/_pgproxy, packager: rpm, file_info: {mode: 0644}}
  - {src: completions/pgproxy-pcp.zsh, dst: /usr/share/zsh/site-functions/_pgproxy-pcp, packager: rpm, file_info: {mode: 0644}}
  # The manual, the reference configuration, the polkit rule that some installations need, and the bill of materials.
  - {src: doc/, dst: /usr/share/doc/pgproxy, type: tree}
scripts:
  postinstall: postinstall.sh
  preremove: preremove.sh
  postremove: postremove.sh
