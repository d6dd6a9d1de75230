package proxy

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// maxRoutingHints limits the hints about reads and pins, because many databases may run the same application.
const maxRoutingHints = 5

// Routing describes this member's reads and pinned sessions, for each database that has had a read or has a session.
func (u *Upstream) Routing() []routing.Database {
	databases := u.cluster.Databases()
	all := make([]routing.Database, len(databases))
	reports := make(map[*upstream.Database]*routing.Database, len(databases))
	for i, d := range databases {
		all[i] = d.Stats.Routing()
		all[i].Name, reports[d] = cleantext.Name(d.Name), &all[i]
		all[i].Prepares = u.cluster.Settings().Prepare.Covers(d.Name)
	}
	for _, s := range u.all() {
		if report := reports[s.env.database]; report != nil {
			s.addTo(report)
		}
	}
	return slices.DeleteFunc(all, func(d routing.Database) bool { return d.Reads == 0 && d.Sessions == 0 })
}

// addTo counts the session and its pins in the report of its database.
func (s *clientSession) addTo(report *routing.Database) {
	s.mu.Lock()
	defer s.mu.Unlock()
	report.Sessions++
	if s.mu.core.Pinned() {
		for _, p := range s.mu.core.Pins() {
			report.AddPin(routing.Pin{Reason: p.Reason, Sessions: 1, End: p.End})
		}
	}
}

func (u *Upstream) routingHints() (all []string) {
	for _, d := range u.Routing() {
		all = append(all, d.Hints()...)
	}
	return all[:min(len(all), maxRoutingHints)]
}
