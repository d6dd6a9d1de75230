package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
)

// A stage groups benchmark cases with the systems (the proxies and the direct connection) that are measured on them.
// The proxies are restarted for each case, and the systems take turns in each of its rounds.
type stage struct {
	systems []*system
	cases   []benchCase
	// If alone is true, each case runs for one round, and only one system is up at a time.
	alone bool
}

// on returns the systems on which case c is to run, given the command-line options.
func (st stage) on(c benchCase, o options) (all []*system) {
	for _, s := range st.systems {
		if (c.on == nil || c.on(s)) && o.selects(c.name, s.name) {
			all = append(all, s)
		}
	}
	return all
}

// run measures the selected cases of the stage.
func (st stage) run(ctx context.Context, b *testbed, report *report) error {
	for _, c := range st.cases {
		if on := st.on(c, b.options); len(on) > 0 {
			if err := st.runCase(ctx, b, report, c, on); err != nil {
				return err
			}
		}
	}
	return nil
}

// runCase measures a case on the given systems, and prints each measurement as soon as it is available. If the
// servers cannot be set up for the case, it records that as the failure of each system.
func (st stage) runCase(ctx context.Context, b *testbed, report *report, c benchCase, on []*system) (err error) {
	record := func(s *system, m measurement) {
		line, _ := json.Marshal(m) // A measurement contains only numbers and a string.
		fmt.Fprintf(os.Stderr, "%s: %s: %s\n", c.name, s.name, line)
		report.add(c, s.name, m)
	}
	for _, set := range c.setups {
		undo, failure := set(ctx, b)
		defer func() { err = errors.Join(err, undo()) }()
		if failure != nil {
			for _, s := range on {
				record(s, measurement{Err: failure.Error()})
			}
			return ctx.Err()
		}
	}
	for _, s := range on {
		defer s.stop()
	}
	rounds := b.rounds
	if st.alone {
		rounds = 1
	}
	for round := range rounds {
		// A system's position in the round may affect its result, so the order rotates from round to round.
		for i := range on {
			s := on[(i+round)%len(on)]
			m, err := b.measure(ctx, c, s)
			if err != nil {
				return err
			}
			record(s, m)
			if st.alone {
				s.stop()
			}
		}
	}
	return nil
}

// measure runs a case once. If the system fails under the load, the failure is recorded in the measurement.
// measure returns an error only if the benchmark cannot continue, for example because ctx is canceled or the
// system does not start.
func (b *testbed) measure(ctx context.Context, c benchCase, s *system) (m measurement, err error) {
	if s.Dir == "" {
		if err := b.start(ctx, s); err != nil {
			return m, fmt.Errorf("start %s: %w\n%s", s.name, err, s.logTail())
		}
	}
	// Let the standbys replay the WAL of the previous measurement.
	if err := b.WaitForCatchup(ctx); err != nil {
		return m, err
	}
	if m, err = c.load(ctx, b, s); err != nil && ctx.Err() == nil {
		fmt.Fprintf(os.Stderr, "%s\n", s.logTail())
		m = measurement{Err: err.Error()}
	}
	return m, ctx.Err()
}
