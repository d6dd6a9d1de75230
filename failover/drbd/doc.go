// Package drbd manages a DRBD disk that holds the data directory of one PostgreSQL server on two hosts. It
// promotes and mounts the disk on the host that owns it, and releases it on the other host.
//
// Four commands share the work:
//
//	pgproxy run           chooses the next step with Next and requests one step at a time (Keeper, Client)
//	pgproxy disk          executes the steps as root and makes no decisions (Service)
//	pgproxy fence-peer    is called by DRBD before a host continues without its peer (Client.MayGoAlone)
//	pgproxy unfence-peer  is called by DRBD when both disks are up to date again (Client.Unfence)
//
// The ownership record in the cluster state (internal/cluster/diskowner) is authoritative, not the state that DRBD
// reports for a disk. With the policy `fencing resource-and-stonith`, a host that has lost its peer freezes
// all writes. pgproxy resumes them once a majority has recorded that the peer's disk is out of date. The
// fence-peer handler therefore never has to wait.
//
// The steps rely on the following behavior, observed with DRBD 8.4.11 on two hosts:
//
//  1. `disconnect`, `detach --force` and `resume-io` work on a frozen primary, even while its fence-peer
//     handler runs, and can be repeated. After detach, the frozen writes fail. Without detach, resume-io
//     would complete them successfully.
//  2. If the handler exits with a code that DRBD does not know, writes stay frozen. `resume-io` then has the
//     same effect as a successful handler: DRBD begins a new data generation, and later sends the peer only
//     the blocks that it is missing.
//  3. `disconnect` on the secondary marks its disk Outdated, and the primary continues without calling the
//     handler. `disconnect --force` leaves the disk UpToDate, and the primary freezes immediately. A host
//     uses the latter to take over when the disks are connected but pgproxy on the peer does not respond.
//  4. A disk that was detached and is attached again without a connection has the state Consistent. It can be
//     promoted if the handler allows it, regardless of what the peer has written meanwhile.
//  5. `primary` continues in the kernel if drbdadm is killed, and calls the handler again.
//  6. `adjust` configures, attaches and connects the resource as far as necessary, and otherwise changes
//     nothing.
//  7. Only `primary --force` promotes an Outdated disk; `new-current-uuid` does not help. The forced
//     promotion begins a new data generation, so the peer is not overwritten when it returns. Both hosts stay
//     StandAlone until `connect --discard-my-data` is run on one of them.
//
// DRBD 9.3.2 differs in three relevant ways:
//
//  8. A primary refuses an orderly disconnect, and therefore `down`, from a peer whose disk it cannot mark
//     Outdated. `adjust` alone attaches the disk of such a peer again.
//  9. Newer drbd-utils disconnect in an orderly way when the host shuts down. A primary that does so marks
//     the peer's disk Outdated, as in 8.4. The owner therefore has to move the server before it shuts down
//     (cmd/pgproxy/internal/member/host_shutdown.go).
//
// 10. A frozen primary that connects to a newer primary marks its own disk Outdated, and its writes fail.
//
// The record is reliable only if DRBD runs with safe settings, so the Service checks them whenever it
// inspects the disk. While the owner's settings are unsafe, the record lists only the owner's disk as
// current.
//
// Goroutines:
//
//	name     owns               driven by               ends when
//	Keeper   the last Report    ticks, changes, steps   ctx ends
//	listen   nothing            DRBD's unfence-peer     ctx ends
//	step     nothing            Keeper, one at a time   it is done; Abandon may run alongside a step that hangs
//	Service  the running steps  its clients             ctx ends
//	command  nothing            a step                  the process exits; on a frozen disk possibly after Service
package drbd
