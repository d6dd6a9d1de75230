// Package dialog talks to the operator of a command that changes a host. A [Dialog] shows a [Plan], asks for
// confirmation and runs its steps in order. [Await] and [During] print why a step takes long.
//
// The package knows nothing about clusters or PostgreSQL.
package dialog
