package page

import (
	"net/http"
	"slices"
	"sync"

	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/cli"
)

// clusters returns the pages of all clusters, or nil if the configuration has no clusters section.
func (p *Page) clusters() []*Page {
	if p.deps.Clusters == nil {
		return nil
	}
	return p.deps.Clusters()
}

// ofCluster returns a handler that calls serve with the page of the cluster that the request's path names.
func (p *Page) ofCluster(serve func(*Page, http.ResponseWriter, *http.Request)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		all := p.clusters()
		i := slices.IndexFunc(all, func(c *Page) bool { return c.deps.Operator.Name == r.PathValue("cluster") })
		if i < 0 {
			http.Error(w, "unknown cluster", http.StatusNotFound)
			return
		}
		serve(all[i], w, r)
	}
}

// overviewRow is the line of one cluster in the overview.
type overviewRow struct {
	Cluster  string // empty for the line about the members
	Tone     string // CSS class: ok, warn or bad
	Summary  string
	Problems []cli.Problem
}

// home serves the page of the only cluster, or the overview if the configuration has a clusters section.
func (p *Page) home(w http.ResponseWriter, r *http.Request) {
	all := p.clusters()
	if len(all) == 0 && !p.public.HasNoBackends() {
		p.page(w, r)
		return
	}
	if !slices.Contains(all, p) {
		all = append(slices.Clip(all), p)
	}
	rows := make([]overviewRow, len(all))
	var reading sync.WaitGroup
	for i, c := range all {
		reading.Go(func() { rows[i] = newOverviewRow(&c.public, c.currentSnapshot(r.Context())) })
	}
	reading.Wait()
	p.render(w, "overview.html", struct {
		Member string
		Rows   []overviewRow
	}{p.deps.Operator.Member, rows})
}

func newOverviewRow(cluster *pcp.Deps, now snapshot) overviewRow {
	row := overviewRow{Cluster: cluster.Name, Tone: "bad", Summary: "the status is not available"}
	if cluster.HasNoBackends() {
		row.Cluster = ""
	}
	if now.at.IsZero() {
		return row
	}
	row.Summary = now.status.Summary(now.at)
	row.Problems, _ = now.status.Problems()
	switch {
	case now.status.CutOff != nil, row.Cluster != "" && !cluster.WritesAvailable() && !cluster.ServesOnlyReads():
	case len(row.Problems) > 0:
		row.Tone = "warn"
	default:
		row.Tone = "ok"
	}
	return row
}
