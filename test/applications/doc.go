// Package applications runs MediaWiki, Redmine and Django's admin from Debian through a pgproxy cluster, with the
// settings that docs/applications.md recommends. Each application installs its schema through pgproxy. Scripted users
// then browse and edit over HTTP before, during and after a switchover.
//
// The tests need root and scripts/install-deps.sh applications. The applications run in a network namespace, with
// their configuration and files in a temporary directory.
package applications
