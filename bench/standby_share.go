package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
)

// countStatements is a setup that makes pg_stat_statements count on all servers. Unlike the statistics of tables,
// which a server process reports up to ten seconds late, these counts belong to the run that has just ended.
func countStatements(ctx context.Context, b *testbed) (undo func() error, err error) {
	return func() error { return b.set(context.WithoutCancel(ctx), "compute_query_id = off") }, b.set(ctx, "compute_query_id = on")
}

// withStandbyShare returns a load that also measures which share of the reads of l the standbys answered. The case
// needs the setup countStatements.
func withStandbyShare(l load) load {
	return func(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
		primaryBefore, standbysBefore, err := b.reads(ctx)
		if err != nil {
			return m, err
		}
		if m, err = l(ctx, b, s); err != nil {
			return m, err
		}
		primary, standbys, err := b.reads(ctx)
		if err != nil {
			return m, err
		}
		primary, standbys = primary-primaryBefore, standbys-standbysBefore
		if primary+standbys == 0 {
			return m, errors.New("no server has counted a read")
		}
		m.StandbyShare = 100 * float64(standbys) / float64(primary+standbys)
		return m, nil
	}
}

// reads returns how many reads of the scripts the primary and the standbys have counted.
func (b *testbed) reads(ctx context.Context) (primary, standbys int, err error) {
	const query = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE query LIKE 'SELECT abalance%'"
	for _, s := range b.Servers {
		text, err := s.QueryValue(ctx, "postgres", query)
		if err != nil {
			return 0, 0, err
		}
		n, err := strconv.Atoi(text)
		if err != nil {
			return 0, 0, fmt.Errorf("count reads: %w", err)
		}
		if s == b.Primary() {
			primary += n
		} else {
			standbys += n
		}
	}
	return primary, standbys, nil
}
