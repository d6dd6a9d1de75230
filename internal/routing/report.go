package routing

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// Database describes the reads of one database since the members started, and its current sessions.
type Database struct {
	Name        string  `json:"database"`
	Reads       uint64  `json:"reads"`
	OnStandbys  uint64  `json:"on_standbys"`
	Prepared    uint64  `json:"prepared"`
	Recent      uint64  `json:"recent"` // reads in the last one to two minutes
	Routes      []Count `json:"routes"`
	Preparation []Count `json:"preparation"`
	Sessions    int     `json:"sessions"`
	Pins        []Pin   `json:"pins"`
	Prepares    bool    `json:"prepares,omitempty"` // a rule of pool.prepare names the database
}

// Count is the number of reads that had one reason.
type Count struct {
	Reason string `json:"reason"`
	Reads  uint64 `json:"reads"`
	Recent uint64 `json:"recent"`
	Example
	Meaning string `json:"meaning,omitempty"` // set by Merge
	Advice  string `json:"advice,omitempty"`  // set by Merge
}

// Example is a read, or the statement that took a read's transaction to the primary.
type Example struct {
	Statement string `json:"example,omitempty"` // without comments and constants
	Detail    string `json:"detail,omitempty"`  // the function or table that needs the primary
}

// Pin is the number of idle sessions in transaction mode that keep their server connection for one reason.
type Pin struct {
	Reason   string `json:"reason"`
	Sessions int    `json:"sessions"`
	End      string `json:"end"` // what a client must do to release the connection
}

// AddReads adds the count of a reason that d does not have yet.
func (d *Database) AddReads(r Reason, reads, recent uint64, example Example) {
	c := Count{Reason: r.String(), Reads: reads, Recent: recent, Example: example}
	if r.OfRoute() {
		d.Routes, d.Reads, d.Recent = append(d.Routes, c), d.Reads+reads, d.Recent+recent
	} else {
		d.Preparation = append(d.Preparation, c)
	}
	switch r {
	case Standby:
		d.OnStandbys += reads
	case ByClient, ByProxy:
		d.Prepared += reads
	default:
	}
}

// AddPin adds pinned sessions.
func (d *Database) AddPin(p Pin) {
	if i := slices.IndexFunc(d.Pins, func(have Pin) bool { return have.Reason == p.Reason }); i >= 0 {
		d.Pins[i].Sessions += p.Sessions
	} else {
		d.Pins = append(d.Pins, p)
	}
}

// Merge adds up the reports that the members have for each database, and explains the reasons. It sorts the
// databases by name, and the reasons by frequency.
func Merge(reports []Database) []Database {
	byName := make(map[string]Database)
	for _, r := range reports {
		d, known := byName[r.Name]
		if !known {
			d = Database{Name: r.Name, Routes: []Count{}, Preparation: []Count{}, Pins: []Pin{}}
		}
		d.Reads += r.Reads
		d.OnStandbys += r.OnStandbys
		d.Prepared += r.Prepared
		d.Recent += r.Recent
		d.Sessions += r.Sessions
		d.Prepares = d.Prepares || r.Prepares
		d.Routes, d.Preparation = mergeCounts(d.Routes, r.Routes), mergeCounts(d.Preparation, r.Preparation)
		for _, p := range r.Pins {
			d.AddPin(p)
		}
		slices.SortFunc(d.Pins, func(a, b Pin) int { return cmp.Or(b.Sessions-a.Sessions, cmp.Compare(a.Reason, b.Reason)) })
		byName[r.Name] = d
	}
	all := make([]Database, 0, len(byName))
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	return all
}

func mergeCounts(sum, more []Count) []Count {
	for _, c := range more {
		i := slices.IndexFunc(sum, func(have Count) bool { return have.Reason == c.Reason })
		if i < 0 {
			r := named(c.Reason)
			c.Meaning, c.Advice = r.Meaning(), r.Advice()
			sum = append(sum, c)
			continue
		}
		if c.Recent > sum[i].Recent { // prefer the member that serves the clients now
			sum[i].Example = c.Example
		}
		sum[i].Reads += c.Reads
		sum[i].Recent += c.Recent
	}
	slices.SortFunc(sum, func(a, b Count) int { return cmp.Or(cmp.Compare(b.Reads, a.Reads), cmp.Compare(a.Reason, b.Reason)) })
	return sum
}

// A hint needs this many recent reads or pinned sessions, so that a single interactive session causes none.
const (
	minHintReads    = 100
	minHintSessions = 3
)

// Hints returns a sentence for an avoidable reason that has kept most recent reads on the primary, and for each
// reason that pins most sessions.
func (d *Database) Hints() (all []string) {
	for _, c := range d.Routes {
		if r := named(c.Reason); r.Avoidable() && c.Recent >= minHintReads && 2*c.Recent > d.Recent {
			all = append(all, fmt.Sprintf("%d %% of the reads in database %q run on the primary, because %s; %s (see pgproxy routing)",
				100*c.Recent/d.Recent, d.Name, r.Meaning(), r.Advice()))
		}
	}
	for _, p := range d.Pins {
		if p.Sessions >= minHintSessions && 2*p.Sessions > d.Sessions {
			all = append(all, fmt.Sprintf("%d of %d sessions in database %q are pinned to their server connection (%s); %s releases it (see pgproxy sessions)",
				p.Sessions, d.Sessions, d.Name, p.Reason, p.End))
		}
	}
	return all
}
