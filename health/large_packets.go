package health

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
)

// largeQuery and its result each fill more than a jumbo frame.
var largeQuery = "SELECT '" + strings.Repeat("x", 10<<10) + "'"

// WatchPackets has the Monitor test the backends that losesPackets returns, because large packets do not reach the member
// on their host. Clients may be able to use such a backend nevertheless. WatchPackets must be called before Run.
func (m *Monitor) WatchPackets(losesPackets func() (backends []string)) {
	m.losesPackets = losesPackets
}

// testPackets runs the tests of WatchPackets until ctx ends.
func (m *Monitor) testPackets(ctx context.Context) {
	tick := time.NewTicker(timing.PathCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		var tests sync.WaitGroup
		for _, name := range m.losesPackets() {
			if p := (*m.probers.Load())[name]; p != nil {
				tests.Go(func() { p.exchangeLarge(ctx) })
			}
		}
		tests.Wait()
	}
}

// exchangeLarge does what a new client with a large row would do, and records a success. It leaves the probes' connection
// alone, which a lost packet would stall.
func (p *prober) exchangeLarge(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, timing.PathCheckTimeout)
	defer cancel()
	pg, _, err := p.connector.connect(ctx, p.conn, p.target.Name, timing.PathCheckTimeout)
	if err != nil {
		return
	}
	defer pgprobe.Disconnect(pg)
	if _, err := pg.Exec(ctx, largeQuery).ReadAll(); err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.exchangedLarge = time.Now()
	}
}
