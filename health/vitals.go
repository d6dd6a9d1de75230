package health

import (
	"context"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Vitals returns the crashes, the shutdown and the replay progress of a backend. It returns the zero value for an unknown
// backend.
func (m *Monitor) Vitals(backend string) (v cluster.Vitals) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := (*m.probers.Load())[backend]
	if p == nil {
		return v
	}
	s := &m.mu.lastProbes[m.mu.index[backend]]
	if s.standby() {
		v.Replayed = m.mu.ref.replayedBy(s, m.sampler.Samples())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	v.CrashWarning, v.Recovered, v.StoppingSince = p.mu.crashWarning, p.mu.recovered, p.mu.stoppingSince
	return v
}

// replayedBy returns the position of the standby s, with the newest round that the probes or the samples show it to have
// replayed. Samples alone would not do, because they are taken only while reads ask for them.
func (r primaryReference) replayedBy(s *lastProbe, samples *cluster.Samples) cluster.Replayed {
	at := cluster.Replayed{Backend: s.obs.Backend, Server: s.info.server(), Timeline: s.info.timeline, LSN: s.info.replayed}
	for _, p := range r.track {
		if r.info.timeline == at.Timeline && p.lsn <= at.LSN {
			at.Round = max(at.Round, p.round)
		}
	}
	for _, sampled := range samples.Replayed {
		if sampled.Backend == at.Backend && sampled.Server == at.Server {
			at.Round, at.CommitRound = max(at.Round, sampled.Round), sampled.CommitRound
		}
	}
	return at
}

// beginProbeRound returns the number of a new round if the backend is the primary, and otherwise 0.
func (s *Sampler) beginProbeRound(backend string) uint64 {
	if primary, _ := s.primary(); primary != backend {
		return 0
	}
	return s.round.Add(1)
}

// connConfig returns the settings for a connection of the prober.
func (p *prober) connConfig(backend string) (*pgconn.Config, error) {
	cfg, err := p.conn.withServerIsolation(backend)
	if err != nil {
		return nil, err
	}
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.Code == pgerrcode.CrashShutdown {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.mu.crashWarning = time.Now()
		}
	}
	return cfg, nil
}

// leaveRefusingServer closes the retained connection after the server has refused a login with SQLSTATE 57P03, because a
// smart shutdown would wait for that session. A last query tells the reasons apart: only a smart shutdown lets it succeed,
// and after a crash it receives the warning.
func (p *prober) leaveRefusingServer(ctx context.Context) {
	c := p.retained.Swap(nil)
	if c == nil {
		return
	}
	defer c.Close()
	if _, err := c.Exec(ctx, ""); err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.stoppingSince = time.Now()
	}
}

// recordVitals notes the end of a shutdown or of a crash recovery. It must be called before p.last is updated.
func (p *prober) recordVitals(a outcome) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if (a.err == nil || refused(a.err)) && a.started.After(p.mu.stoppingSince) {
		p.mu.stoppingSince = time.Time{}
	}
	if a.err != nil {
		return
	}
	warned := p.mu.crashWarning.After(p.mu.recovered) && a.info.queriedAt.After(p.mu.crashWarning)
	if warned || a.info.recoveredSince(p.last.info) {
		p.mu.recovered = a.done
	}
}

// recoveredSince reports whether a primary has a new postmaster that began with crash recovery. before may be nil.
func (f *serverInfo) recoveredSince(before *serverInfo) bool {
	samePrimary := before != nil && before.role == cluster.RolePrimary && f.role == cluster.RolePrimary && before.timeline == f.timeline
	return samePrimary && f.startedAt.After(before.startedAt) && f.replayed > 0
}
