// Package hook implements on_event: it passes events to commands and webhooks.
//
// The events wait in cluster.Outbox, which Raft replicates, so they survive the loss of a member. Each member
// records its hooks there. For each hook, one member sends the events in order and then records its progress.
// If that member fails between the two steps, another member sends the same event again.
//
// The package only reads the cluster state and proposes commands that keep the epoch. No other component waits
// for it.
//
//	goroutine        owner of                     fed by                               ends when
//	Dispatcher.Run   the senders, problemTracker  a tick, Configure, the cluster state  its context is canceled
//	sender.run       the delivery to one hook     the cluster state                    a reload removes the hook, or Run ends
package hook
