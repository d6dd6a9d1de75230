// Package soak runs clients of four drivers while passwords, tables, roles and databases keep changing.
//
// For each client of pgproxy, an identical client is connected directly. A client of pgproxy may only get
// errors that a direct client also gets, and every listener must receive every notification. On both sides, a login
// may be refused while its password is being replaced.
//
//	make soak SOAK='-length 10m -seed 7'
package soak
