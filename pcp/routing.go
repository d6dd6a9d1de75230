package pcp

import (
	"context"
	"maps"
	"slices"

	"github.com/pgproxy/pgproxy/internal/routing"
)

// Routing describes where the reads of one database ran, whether they were prepared, and why.
type Routing = routing.Database

func (d *Deps) routing() []Routing {
	if d.Routing == nil {
		return nil
	}
	return d.Routing()
}

// routing responds with this member's reads, or with the sum over all members if ?all=1 is set.
func (s *Server) routing(ctx context.Context, r *request) error {
	all := s.deps.routing()
	if r.flag("all") {
		theirs, absent := gather[Routing](ctx, &s.deps, "routing")
		for _, member := range slices.Sorted(maps.Keys(theirs)) {
			all = append(all, theirs[member]...)
		}
		if err := r.out.setAbsentHeader(absent); err != nil {
			return err
		}
	}
	return r.out.value(routing.Merge(all))
}

// Routing returns the reads of each database, summed over all members. If some members are missing from the
// result, it also returns a *Partial error, or a *CutOff error if the responding member has lost its majority.
func (c *Client) Routing(ctx context.Context) (all []Routing, err error) {
	return all, c.getAll(ctx, "routing", &all)
}
