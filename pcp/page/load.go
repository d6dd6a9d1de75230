package page

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/pgproxy/pgproxy/pcp"
)

const (
	// pointInterval is the time between two plot points. maxPoints of them cover 15 minutes.
	pointInterval = 5 * time.Second
	maxPoints     = 180
	// loadTimeout is the timeout for fetching the load of the other members.
	loadTimeout = time.Second
)

// LoadVerb is the name of the request that fetches another member's Load.
const LoadVerb = "load"

// Load describes the activity of one member or of the whole cluster.
type Load struct {
	Clients int `json:"clients"` // client connections
	Active  int `json:"active"`  // client connections in the state "active"
	Held    int `json:"held"`    // clients that are waiting for a primary
	Servers int `json:"servers"` // server connections

	// These counters are cumulative since the member started.
	Statements map[string]uint64 `json:"statements,omitempty"` // keyed by backend and route, such as "h1 primary"
	Took       []bucket          `json:"took,omitempty"`
	Reads      map[string]uint64 `json:"reads,omitempty"` // keyed by the reason for the route
}

// bucket is a cumulative histogram bucket: the number of statements that took at most Seconds.
type bucket struct {
	Seconds float64 `json:"s"`
	Count   uint64  `json:"n"`
}

// ownLoad computes this member's Load from its Prometheus metrics.
func (p *Page) ownLoad() (l Load, err error) {
	families, err := p.deps.Metrics.Gather()
	if err != nil {
		return l, fmt.Errorf("read metrics: %w", err)
	}
	l.Statements, l.Reads = make(map[string]uint64), make(map[string]uint64)
	took := make(map[float64]uint64)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			gauge := int(m.GetGauge().GetValue())
			switch family.GetName() {
			case "pgproxy_client_connections":
				if l.Clients += gauge; label(m, "state") == "active" {
					l.Active = gauge
				}
			case "pgproxy_held_clients":
				l.Held = gauge
			case "pgproxy_server_connections":
				l.Servers += gauge
			case "pgproxy_statements_total":
				l.Statements[label(m, "backend")+" "+label(m, "route")] = uint64(m.GetCounter().GetValue())
			case "pgproxy_reads_total":
				if n := uint64(m.GetCounter().GetValue()); n > 0 {
					l.Reads[label(m, "reason")] = n
				}
			case "pgproxy_statement_duration_seconds":
				for _, b := range m.GetHistogram().GetBucket() {
					took[b.GetUpperBound()] += b.GetCumulativeCount()
				}
			}
		}
	}
	for _, bound := range slices.Sorted(maps.Keys(took)) {
		l.Took = append(l.Took, bucket{bound, took[bound]})
	}
	return l, nil
}

// Answer returns this member's Load as JSON, in response to another member's LoadVerb request.
func (p *Page) Answer() (json.RawMessage, error) {
	l, err := p.ownLoad()
	if err != nil {
		return nil, err
	}
	return json.Marshal(l)
}

func label(m *dto.Metric, name string) string {
	for _, l := range m.GetLabel() {
		if l.GetName() == name {
			return l.GetValue()
		}
	}
	return ""
}

// point is one sample of the plots. Rates and latency cover the five seconds before it.
type point struct {
	At      int64              `json:"t"` // Unix time in seconds
	Primary float64            `json:"w"` // statements per second routed to the primary
	Standby float64            `json:"r"`
	Slow    *float64           `json:"p"` // 99th percentile of statement duration in seconds; null without statements
	Clients int                `json:"c"`
	Servers int                `json:"s"`
	Lag     map[string]float64 `json:"lag"` // lag of each standby in seconds
	By      map[string]float64 `json:"by"`  // statements per second for each backend

	Reads map[string]uint64 `json:"reads,omitempty"` // number of reads by the reason for their route
}

// measure sums the load of all members and appends plot points. It samples every second while a browser is
// connected, and otherwise only once per point.
func (p *Page) measure(ctx context.Context) {
	tick := time.NewTicker(refreshInterval)
	defer tick.Stop()
	var base map[string]Load // load of each member at the previous point
	var last time.Time
	for {
		if now := time.Now(); now.Sub(last) >= pointInterval-refreshInterval/2 || p.viewers.Load() > 0 {
			loads := p.loads(ctx)
			var total Load
			for _, l := range loads {
				total.Clients += l.Clients
				total.Active += l.Active
				total.Held += l.Held
				total.Servers += l.Servers
			}
			p.mu.Lock()
			p.mu.load = total
			p.mu.Unlock()
			if took := now.Sub(last); took >= pointInterval-refreshInterval/2 {
				if base != nil {
					p.addPoint(newPoint(now, took, total, base, loads))
				}
				base, last = loads, now
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// loads returns the load of this member and of the other members that serve clients. Members that do not
// respond are omitted.
func (p *Page) loads(ctx context.Context) map[string]Load {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	all := make(map[string]Load)
	if own, err := p.ownLoad(); err == nil {
		all[p.deps.Operator.Member] = own
	}
	var mu sync.Mutex
	var asked sync.WaitGroup
	for _, m := range p.deps.Operator.Watchdog().Members {
		if m.Name == p.deps.Operator.Member || m.Witness || m.State != "leader" && m.State != "follower" {
			continue
		}
		asked.Go(func() {
			var l Load
			answer, err := p.deps.Operator.Operate(ctx, m.Name, LoadVerb, nil)
			if err != nil || json.Unmarshal(answer, &l) != nil {
				return // the sum then lacks this member
			}
			mu.Lock()
			defer mu.Unlock()
			all[m.Name] = l
		})
	}
	asked.Wait()
	return all
}

// newPoint computes a point from the change in the members' counters since the previous point.
func newPoint(now time.Time, took time.Duration, total Load, before, after map[string]Load) point {
	pt := point{At: now.Unix(), Clients: total.Clients, Servers: total.Servers, Lag: map[string]float64{}, By: map[string]float64{}}
	pt.Reads = make(map[string]uint64)
	slow := make(map[float64]uint64)
	for member, l := range after {
		old, known := before[member]
		if !known {
			continue
		}
		for key, n := range l.Statements {
			rate := float64(counterDelta(old.Statements[key], n)) / took.Seconds()
			backend, toPrimary := strings.CutSuffix(key, " primary")
			if toPrimary {
				pt.Primary += rate
			} else {
				backend = strings.TrimSuffix(key, " standby")
				pt.Standby += rate
			}
			pt.By[backend] += rate
		}
		for reason, n := range l.Reads {
			if more := counterDelta(old.Reads[reason], n); more > 0 {
				pt.Reads[reason] += more
			}
		}
		for i, b := range l.Took {
			if i < len(old.Took) {
				slow[b.Seconds] += counterDelta(old.Took[i].Count, b.Count)
			}
		}
	}
	pt.Slow = quantile(0.99, slow)
	round(&pt.Primary, &pt.Standby)
	for backend, rate := range pt.By {
		round(&rate)
		pt.By[backend] = rate
	}
	return pt
}

// counterDelta returns the increase of a counter. A decrease means that the member restarted and the counter
// began again at zero.
func counterDelta(before, now uint64) uint64 {
	if now < before {
		return now
	}
	return now - before
}

// quantile estimates the q-quantile of a cumulative histogram by linear interpolation, as Prometheus does. It
// returns nil for an empty histogram.
func quantile(q float64, upTo map[float64]uint64) *float64 {
	bounds := slices.Sorted(maps.Keys(upTo))
	if len(bounds) == 0 || upTo[bounds[len(bounds)-1]] == 0 {
		return nil
	}
	rank := q * float64(upTo[bounds[len(bounds)-1]])
	low, below := 0.0, 0.0
	for _, bound := range bounds {
		n := float64(upTo[bound])
		if n >= rank {
			value := low + (bound-low)*(rank-below)/(n-below)
			value = math.Round(value*1e5) / 1e5
			return &value
		}
		low, below = bound, n
	}
	return &low
}

func round(all ...*float64) {
	for _, v := range all {
		*v = math.Round(*v*10) / 10
	}
}

// addPoint adds the standbys' lag to pt and stores it, dropping the oldest point if the buffer is full.
func (p *Page) addPoint(pt point) {
	current := p.public.HasMajority() // a member without a majority does not know the lag
	for _, n := range pcp.Nodes(p.deps.Operator.Cluster.State(), p.deps.Operator.Observations()) {
		if current && n.Role == "standby" && n.LagSeconds != nil {
			lag := *n.LagSeconds
			round(&lag)
			pt.Lag[n.Name] = lag
		}
	}
	data, err := json.Marshal(pt)
	if err != nil {
		p.log.Error("BUG: cannot encode a plot point as JSON", "error", err)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.points) == maxPoints {
		p.mu.points = slices.Delete(p.mu.points, 0, 1)
	}
	p.mu.points = append(p.mu.points, data)
	p.mu.number++
	p.updated.Notify()
}
