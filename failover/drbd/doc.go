// Package drbd keeps the disk of a PostgreSQL server that two hosts have by DRBD: it is promoted and mounted on the
// host that holds it, and given up on the other one.
//
// Four programs share the work:
//
//	pgproxy run          decides by Next what is missing, and asks for one step at a time (Keeper, Client)
//	pgproxy disk         carries the steps out, as root (Service). It decides nothing
//	pgproxy fence-peer   is what DRBD calls when a host is about to go on without the other (Client.MayGoAlone)
//	pgproxy unfence-peer is what DRBD calls when both disks are up to date again: the Keeper looks at once (Client.Unfence)
//
// What counts is the cluster's record (internal/diskowner) and not what a disk says of itself. With the policy
// `fencing resource-and-stonith` a host that has lost the other one writes nothing until it is told to go on, and pgproxy
// tells it so when a majority has recorded that the other disk is out of date. So the handler never waits for anybody.
//
// What was seen of DRBD 8.4.11 on two hosts, and that the steps rest on:
//
//  1. `disconnect`, `detach --force` and `resume-io` work on a frozen primary, also while its fence-peer handler runs, and
//     can be repeated. After detach the frozen writes fail; without it resume-io would complete them, as if they counted.
//  2. A handler that ends with a code that DRBD does not know leaves the writes frozen. `resume-io` then lets them go on as a
//     good answer would have: DRBD begins a new generation, and later sends the other host only what it lacks.
//  3. `disconnect` on the host that is not primary marks its disk Outdated, and the primary goes on without asking
//     anybody. `disconnect --force` leaves it UpToDate, and the primary freezes at once. So that is how a host takes over while the
//     disks are connected and nobody answers on the other one.
//  4. A disk that was detached and comes back without a connection says Consistent, and is promoted when the handler
//     allows it, whatever was written meanwhile.
//  5. `primary` goes on in the kernel when drbdadm is killed, and calls the handler again.
//  6. `adjust` configures, attaches and connects whatever is missing, and changes nothing where nothing is.
//  7. An Outdated disk is promoted by `primary --force` only; `new-current-uuid` does not help. It begins a new generation, so that
//     the other host is not overwritten when it comes back: both are StandAlone until one of them is told `connect --discard-my-data`.
//
// DRBD 9.3.2 differs in three ways that matter here:
//
//  8. A primary refuses an orderly disconnect, and so `down`, from a host whose disk it cannot mark Outdated. `adjust` alone attaches
//     the disk of such a host again.
//  9. Newer drbd-utils disconnect in order when the host shuts down. A primary that does so marks the other disk Outdated, as in 8.4.
//     So the holder has to move the server before that (cmd/pgproxy/stop_disk.go).
//  10. A frozen primary that meets a newer primary marks its own disk Outdated, and its writes fail.
//
// The record is only as good as the settings that DRBD runs with, so the Service checks them at each look. While those of the holder
// are unsafe, the record says that only its disk counts.
//
// Goroutines:
//
//	name      owner of                fed by                  ends when
//	Keeper    what was seen last      ticks, changes, steps   ctx ends
//	listen    nothing                 DRBD's unfence-peer     ctx ends
//	step      nothing                 Keeper, one at a time   it is done; one that hangs on a frozen disk is joined by Abandon
//	Service   steps under way         its clients             ctx ends
//	program   nothing                 a step                  it ends: what touches a frozen disk when the disk does, be it after Service
package drbd
