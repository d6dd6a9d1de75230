package packages

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
)

// A founding says how a rig departs from the README's init and join. The zero value follows the README.
type founding struct {
	options     string                             // further options of init
	beforeJoin  string                             // shell commands that precede each join, with their separator
	withWitness bool                               // h3 joins as a witness
	run         func(name, commands string) string // replaces machine.run
}

// initAndJoin runs the README's init on h1, and on the other hosts the join commands that init prints. All hosts must have
// the package. It returns the output of init.
func (c cluster) initAndJoin(f founding) (printed string) {
	c.t.Helper()
	if f.run == nil {
		f.run = func(name, commands string) string { return c.hosts[name].run(commands) }
	}
	_, initialize, _ := threeCommands(c.t)
	printed = f.run("h1", initialize+" --yes "+f.options)
	joins := printedJoins(c.t, printed, 2)
	if f.withWitness {
		joins[1] += " --witness"
	}
	for i, name := range slices.Sorted(maps.Keys(c.hosts))[1:] {
		f.run(name, f.beforeJoin+joins[i]+" --yes")
	}
	return printed
}

func (m *machine) status() (clusterstatus.Status, error) {
	return clusterstatus.Parse(m.try("", "pgproxy status -o json 2>/dev/null"))
}

// awaitStatus waits until the status of the machine's member passes a check.
func (m *machine) awaitStatus(what string, check func(clusterstatus.Status) error) {
	m.t.Helper()
	await.Until(m.t, what, func(context.Context) error {
		s, err := m.status()
		if err != nil {
			return err
		}
		return check(s)
	})
}

// awaitHealthy waits until the machine's member sees a healthy cluster of three servers, with a primary whose name matches the pattern.
func (m *machine) awaitHealthy(primary string) {
	m.t.Helper()
	m.awaitStatus("the cluster is healthy", func(s clusterstatus.Status) error {
		if !regexp.MustCompile("^" + primary + "$").MatchString(s.Primary()) {
			return fmt.Errorf("the primary is %q, want %s; the problems are %+v", s.Primary(), primary, s.Trouble)
		}
		return cmp.Or(s.Healthy(), s.HasServers(3))
	})
}

// awaitHealthyOf waits until the machine's member sees a healthy cluster with the given number of servers.
func (m *machine) awaitHealthyOf(servers int) {
	m.t.Helper()
	m.awaitStatus("the cluster is healthy", func(s clusterstatus.Status) error { return cmp.Or(s.Healthy(), s.HasServers(servers)) })
}

// awaitFinding waits until the machine's member reports a problem or a note of the given kind.
func (m *machine) awaitFinding(kind string) {
	m.t.Helper()
	m.awaitStatus("status reports "+kind, func(s clusterstatus.Status) error { return s.Shows(kind, "") })
}
