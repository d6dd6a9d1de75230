package pcp

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// Public returns a restricted copy of d for unauthenticated readers. It exposes no error texts and no client
// names, so nothing computed from it can contain them. The functions for sessions, pools and commands are
// left out. Fields are copied one by one, so a new field of Deps is private by default. Its Status finds the
// same problems as that of d, and shows their public texts.
func (d *Deps) Public() Deps {
	p := Deps{
		Member: d.Member, Managed: d.Managed, Patroni: d.Patroni, Cluster: &publicCluster{full: d}, Ready: d.Ready,
		Name: d.Name, NoBackends: d.NoBackends, StandbyCluster: d.StandbyCluster, Retired: d.Retired, Timers: d.Timers,
		Watchdog: d.Watchdog, LeaseEnd: d.LeaseEnd, Synchronous: d.Synchronous, AutoSync: d.AutoSync, Checks: d.Checks, RefusedClients: d.RefusedClients,
		Fault:        func() string { return public.Text(d.fault()) },
		Observations: func() map[string]cluster.Observation { return public.Observations(d.Observations()) },
		Reports: func(ctx context.Context) (map[string]cluster.Reported, error) {
			reports, err := d.Reports(ctx)
			if err != nil {
				return nil, errors.New("the leader does not respond")
			}
			return public.Reports(reports), nil
		},
		Logger: d.Logger, Registerer: d.Registerer,
	}
	if d.Outcome != nil {
		p.Outcome = func() *cluster.Outcome { return public.Outcome(d.Outcome()) }
	}
	return p
}

// publicPrefix precedes the name of an endpoint in the requests of a client with Target.Public. An earlier release would
// ignore a parameter or a header, and send the full response.
const publicPrefix = "public/"

// publicVerbs lists the endpoints that accept publicPrefix.
var publicVerbs = []string{
	"GET clusters", "GET status", "GET nodes", "GET watchdog", "GET health", "GET events", "GET history", "GET pools", "GET slots", "GET config/diff",
}

// public returns a server that handles one request for publicVerbs. Its responses have no error texts, but unlike those
// for unauthenticated readers, they name roles and databases.
func (s *Server) public() *Server {
	p := &Server{deps: s.deps.Public(), log: s.log}
	p.endpoints = p.verbs()
	p.endpoints["GET clusters"], p.endpoints["GET pools"] = s.clusters, s.pools
	p.endpoints["GET events"] = func(ctx context.Context, r *request) error {
		if r.flag("follow") {
			return p.followEvents(ctx, r)
		}
		return r.out.value(allEvents(diagnosis.PublicState(s.deps.Cluster.State())))
	}
	p.endpoints["GET slots"] = func(ctx context.Context, r *request) error {
		if err := s.slots(ctx, r); err != nil {
			return conflict("the logical slots are not known")
		}
		return nil
	}
	p.endpoints["GET config/diff"] = func(ctx context.Context, r *request) error {
		hosts, unknown := s.deps.describeHosts(ctx)
		for member := range unknown {
			unknown[member] = "see pgproxy config diff"
		}
		return r.out.value(ConfigDiff{Differences: differences(hosts), Unknown: unknown})
	}
	return p
}

// publicCluster is a read-only Cluster that exposes only the public part of the cluster state. It caches that
// part until the state changes.
type publicCluster struct {
	full *Deps
	last atomic.Pointer[publicState]
}

type publicState struct{ full, public *cluster.State }

// State implements Cluster.
func (c *publicCluster) State() *cluster.State { return c.of(c.full.Cluster.State()) }

// of returns the public part of full. It omits the older events, which are slow to redact.
func (c *publicCluster) of(full *cluster.State) *cluster.State {
	last := c.last.Load()
	if last == nil || last.full != full {
		last = &publicState{full, diagnosis.PublicState(full.WithRecentEvents())}
		c.last.Store(last)
	}
	return last.public
}

// Changed implements Cluster.
func (c *publicCluster) Changed() <-chan struct{} { return c.full.Cluster.Changed() }

// Propose implements Cluster. It refuses every command.
func (*publicCluster) Propose(context.Context, cluster.Command) (cluster.State, error) {
	return cluster.State{}, errors.New("commands require operator authentication")
}
