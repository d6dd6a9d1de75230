package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// clusterNames returns the clusters that a query without --cluster covers. It returns no names if the query
// concerns a single cluster, which is either the one in --cluster or the only one of a member whose
// configuration has no clusters section.
func (c *console) clusterNames(ctx context.Context) ([]string, error) {
	if c.cluster != "" {
		return nil, nil
	}
	client, err := c.client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.Clusters(ctx)
}

// selectCluster prepares a query that can cover only one cluster. It fails if the member has several and
// --cluster is not given.
func (c *console) selectCluster(ctx context.Context) error {
	names, err := c.clusterNames(ctx)
	if len(names) > 1 {
		return usage("the member has several clusters; choose one with --cluster: %s", strings.Join(names, ", "))
	}
	if len(names) == 1 {
		c.cluster = names[0]
	}
	return err
}

// queryClusters is like runQuery, but covers all clusters unless --cluster is given. Each cluster's table
// then has a heading, and each item in the JSON array has the additional field "cluster".
func queryClusters[T any](ctx context.Context, c *console, query func(*pcp.Client, context.Context) ([]T, error), show func([]T, view) string) error {
	names, err := c.clusterNames(ctx)
	if err != nil {
		return err
	}
	if len(names) == 0 {
		return runQuery(ctx, c, query, show)
	}
	var failed error
	items := []json.RawMessage{}
	for i, name := range names {
		c.cluster = name
		var err error
		if c.json() {
			var answer []T
			answer, err = fetch(ctx, c, query)
			items = append(items, withCluster(name, answer)...)
		} else {
			if err := c.print(strings.Repeat("\n", min(i, 1)) + "cluster " + cleantext.Name(name) + "\n"); err != nil {
				return err
			}
			err = runQuery(ctx, c, query, show)
		}
		if _, printed := errors.AsType[printedError](err); err != nil && !printed {
			c.note("cluster " + name + ": " + err.Error())
		}
		if err != nil {
			failed = printedError{err}
		}
	}
	if c.json() {
		if err := c.printJSON(items, "  "); err != nil {
			return err
		}
	}
	return failed
}

// withCluster encodes each item, which must be a struct with at least one field, as a JSON object whose first
// field is the name of the cluster.
func withCluster[T any](name string, items []T) (all []json.RawMessage) {
	for _, item := range items {
		head, _ := json.Marshal(map[string]string{"cluster": name})
		fields, _ := json.Marshal(item) // the item was decoded from JSON, so encoding cannot fail
		all = append(all, slices.Concat(head[:len(head)-1], []byte(","), fields[1:]))
	}
	return all
}

// overview is the result of the status command for a member whose configuration has a clusters section.
type overview struct {
	Clusters []namedStatus `json:"clusters"`
	// Members is the status of the members and virtual IPs if main has no backends. Otherwise it is absent,
	// because the status of main includes it.
	Members *clusterStatus `json:"members,omitempty"`
}

type namedStatus struct {
	Cluster string `json:"cluster"`
	clusterStatus
}

// readOverview queries the status of the named clusters and of the members.
func readOverview(ctx context.Context, client *pcp.Client, names []string) (o overview, err error) {
	o.Clusters = make([]namedStatus, len(names))
	for i, name := range names {
		o.Clusters[i].Cluster = name
		if o.Clusters[i].clusterStatus, err = ReadStatus(ctx, client.Cluster(name)); err != nil {
			return o, fmt.Errorf("cluster %s: %w", name, err)
		}
		o.Clusters[i].completeCommands(name)
	}
	if !slices.Contains(names, pcp.MainCluster) {
		members, err := ReadStatus(ctx, client.Cluster(pcp.MainCluster))
		o.Members = &members
		return o, err
	}
	return o, nil
}

// text formats the overview: a line for each cluster, and then the problems and notes.
func (o overview) text(v view) string {
	width := 0
	for _, c := range o.Clusters {
		width = max(width, len(c.Cluster)+1)
	}
	var lines, details strings.Builder
	for _, c := range o.Clusters {
		name := cleantext.Name(c.Cluster) + ":"
		fmt.Fprintf(&lines, "%-*s %s\n", width, name, c.Summary(v.now))
		for line := range strings.Lines(c.details()) {
			details.WriteString(name + " " + line)
		}
	}
	if o.Members != nil {
		details.WriteString(membersText(*o.Members, v))
	}
	if lines.Len() > 0 && details.Len() > 0 {
		lines.WriteString("\n")
	}
	return lines.String() + details.String()
}

// verdict returns the error that determines the exit status. An unknown state outweighs a problem.
func (o overview) verdict() error {
	var all []error
	for _, c := range o.Clusters {
		all = append(all, c.verdict())
	}
	if o.Members != nil {
		all = append(all, o.Members.verdict())
	}
	return errors.Join(all...)
}

// Summary returns the first line of the status output.
func (s clusterStatus) Summary(now time.Time) string {
	switch {
	case s.CutOff != nil:
		condition, _ := s.CutOff.Describe()
		return cleantext.Name(condition)
	case s.Watchdog.NoBackends:
		parts := append([]string{"leader " + cmp.Or(s.Watchdog.Leader, "unknown")}, s.virtualIPs()...)
		return cleantext.Name(strings.Join(parts, "; "))
	}
	line, _ := firstLine(s, view{now: now})
	return cleantext.Name(line)
}

// details returns the lines that explain the summary of a cluster in the overview.
func (s clusterStatus) details() string {
	if s.CutOff != nil {
		_, explanation := s.CutOff.Describe()
		return cleantext.Name(explanation) + "\n"
	}
	return problemLines(s)
}

// membersText formats the status of main if that cluster has no backends, and so consists only of the members
// and the virtual IPs.
func membersText(s clusterStatus, v view) string {
	switch {
	case s.CutOff != nil && (s.CutOff.New || s.CutOff.Fault != ""):
		return cleantext.Name(s.CutOff.Error()) + "\n"
	case s.CutOff != nil:
		return s.Summary(v.now) + ": it cannot hold a virtual IP\n"
	case len(s.Watchdog.Members) < 2 && len(s.virtualIPs()) == 0:
		return problemLines(s)
	}
	return s.Summary(v.now) + "\n" + problemLines(s)
}
