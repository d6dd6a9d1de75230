package watchdog

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// watchSurvivors keeps peers.survivors current while this member has no lease. The other members must be stopped for
// a takeover, so they have to be asked for the WAL of their stopped servers before (S10).
func (w *Watchdog) watchSurvivors(ctx context.Context) {
	if w.cfg.standalone() {
		return
	}
	for sleep.For(ctx, discoverInterval) {
		var found map[string]takeover.Survivor
		var empty []string
		if !time.Now().Before(w.LeaseEnd()) {
			responses := w.discoverMembers(ctx, helloRequest{})
			if w.deps.ProbeAll != nil {
				found = w.findSurvivors(ctx, responses)
			}
			empty = slices.DeleteFunc(slices.Collect(maps.Keys(responses)), func(name string) bool { return !responses[name].Empty })
		}
		w.peers.survivors.Store(&found)
		w.peers.empty.Store(&empty)
	}
}

// EmptyMembers returns the other members that respond but have no cluster state. It returns nil while this member has a lease.
func (w *Watchdog) EmptyMembers() []string { return valueOf(&w.peers.empty) }

// findSurvivors returns the other members whose hosts are on. responses has the members that have just responded.
func (w *Watchdog) findSurvivors(ctx context.Context, responses map[string]memberInfo) map[string]takeover.Survivor {
	ctx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	found, known, contacts := map[string]takeover.Survivor{}, map[string]takeover.Survivor{}, w.contacts()
	on := make(chan string, len(contacts))
	var dials sync.WaitGroup
	for name, address := range contacts {
		if h, ok := responses[name]; ok {
			found[name] = takeover.Survivor{Running: true, Data: h.Data}
			continue
		}
		addresses, report := []string{address}, sync.OnceFunc(func() { on <- name })
		if m := w.config().member(name); m != nil {
			addresses = append(addresses, m.Addresses()...)
		}
		dial := w.dialLink
		// The WAL of a stopped member stays known only while its host is seen without a gap, and it has not started again.
		if data := valueOf(&w.peers.survivors)[name].Data; data != (takeover.Data{}) && !w.links.hasCalled(name) {
			dial, known[name] = w.dialAddress, takeover.Survivor{Data: data}
		}
		for _, address := range slices.Compact(addresses) {
			dials.Go(func() {
				conn, err := dial(ctx, address)
				if err == nil {
					conn.Close()
				}
				if err == nil || errors.Is(err, syscall.ECONNREFUSED) {
					report()
				}
			})
		}
	}
	dials.Wait()
	close(on)
	for name := range on {
		found[name] = known[name]
	}
	return found
}

// lastKnown returns the part of situation that describes the servers. It does not read the Raft log again.
func (w *Watchdog) lastKnown() takeover.Situation {
	return takeover.Situation{
		Member: w.deps.Name, State: w.LastKnownState(), DiskFailed: w.DiskFault() != "", Local: w.report().Local, Survivors: valueOf(&w.peers.survivors),
	}
}

// TakeoverHost returns the member on whose host an operator should take over. seen has the last probe of each backend.
// It returns "" if this member has a lease, or knows of no suitable host that is on.
func (w *Watchdog) TakeoverHost(seen map[string]cluster.Observation) string {
	switch {
	case time.Now().Before(w.LeaseEnd()):
		return ""
	case w.LastKnownState().FailsOver(w.deps.ProbeAll != nil):
		seen = maps.Clone(seen) // a probe from before the loss of the majority does not show that a host is on
		maps.DeleteFunc(seen, func(_ string, o cluster.Observation) bool { return o.At.Before(w.LeaseEnd()) })
		return w.lastKnown().BestHost(seen)
	case w.deps.Witness:
		return ""
	}
	return w.deps.Name // a takeover promotes no server, so any member will do
}
