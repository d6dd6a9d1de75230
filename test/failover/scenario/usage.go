package scenario

import (
	"context"
	"fmt"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
)

// usage is the resource usage of a pgproxy process.
type usage struct{ goroutines, descriptors, memory float64 }

// mayGrow is the growth in resource usage that is allowed between the first and any later measurement of an
// idle pgproxy. Some growth is normal, because pools keep connections and Go keeps memory. A leak per client
// or per failover exceeds the allowance in a long run.
var mayGrow = usage{goroutines: 100, descriptors: 100, memory: 150 << 20}

// exceeds returns an error if any resource has grown by more than mayGrow since first.
func (u usage) exceeds(first usage) error {
	for _, c := range []struct {
		what            string
		now, first, may float64
	}{
		{"goroutines", u.goroutines, first.goroutines, mayGrow.goroutines},
		{"descriptors", u.descriptors, first.descriptors, mayGrow.descriptors},
		{"bytes of memory", u.memory, first.memory, mayGrow.memory},
	} {
		if c.now > c.first+c.may {
			return late.Wrong(fmt.Errorf("%.0f %s, %.0f at first", c.now, c.what, c.first))
		}
	}
	return nil
}

// leaksNothing checks rule 8: no pgproxy has panicked or leaked resources. All clients must have
// disconnected.
func (c *Chaos) leaksNothing(ctx context.Context, r *Run) error {
	for _, h := range r.Hosts {
		if err := h.Panicked(); err != nil {
			return fmt.Errorf("rule 8: %w", err)
		}
		err := await.Poll(ctx, "the pgproxy of "+h.Name+" has given back what its clients had", func(ctx context.Context) error {
			pids := h.MemberProcesses()
			if len(pids) != 1 {
				return fmt.Errorf("%d run", len(pids))
			}
			var now usage
			for name, value := range map[string]*float64{
				"go_goroutines": &now.goroutines, "process_open_fds": &now.descriptors, "process_resident_memory_bytes": &now.memory,
			} {
				var err error
				if *value, err = h.Metric(ctx, name); err != nil {
					return err
				}
			}
			first, known := c.idle[pids[0]]
			if !known {
				c.idle[pids[0]] = now
				return nil
			}
			return now.exceeds(first)
		}, await.Limit(waitTimeout))
		if err != nil {
			return fmt.Errorf("rule 8: %w", err)
		}
	}
	return nil
}
