package page

import (
	"bytes"
	"context"
	"embed"
	"encoding/json"
	"fmt"
	"html/template"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/cli"
)

const (
	// refreshInterval is how often the page's data is refreshed while a browser is connected. A change of the
	// cluster state triggers a refresh too.
	refreshInterval = time.Second
	// reportsTimeout is the timeout for fetching reports from the leader. It is short so that the page stays
	// responsive without a leader.
	reportsTimeout = 300 * time.Millisecond
	// shownEvents is the number of recent events on the page.
	shownEvents = 50
)

// Deps provides the data for the page.
type Deps struct {
	// Operator is the data source of the operator API. Its Registerer is not used.
	Operator pcp.Deps
	// Metrics gathers this member's Prometheus metrics for the cluster.
	Metrics prometheus.Gatherer

	// Clusters returns the pages of all clusters that have backends, or nil if the configuration has no clusters
	// section. Only the page of the cluster main has this function, and it routes the requests for the others.
	Clusters func() []*Page
	// Main is the page of the cluster main, or nil if this is that page. All pages share its operator token and
	// its limit on event streams.
	Main *Page
}

// Page is the status page of one cluster on one member.
type Page struct {
	deps    Deps
	log     *slog.Logger
	token   *pcp.Token // shared by the pages of all clusters
	public  pcp.Deps   // data for requests without the token
	refused logthrottle.Throttle

	viewers     atomic.Int64    // number of requests that need a current snapshot
	viewerAdded notify.Notifier // notified when viewers increases
	streams     chan struct{}   // semaphore that limits the event streams

	mu struct {
		sync.Mutex
		now    snapshot
		load   Load     // sum over all members
		points [][]byte // plot points as JSON, oldest first
		number uint64   // sequence number of the last point, starting at 1
	}
	updated notify.Notifier // notified when there is a new snapshot or point
}

// snapshot is the encoded status of the cluster at one time.
type snapshot struct {
	at     time.Time
	number uint64 // incremented whenever json changes
	json   []byte
	status cli.Status
}

// pageState is the JSON document that the browser renders.
type pageState struct {
	Member string `json:"member"`
	// Status is the output of `pgproxy status -o json`.
	Status cli.Status `json:"status"`
	// Problems are the problem lines of `pgproxy status`, in the same order and wording. Notes are the lines
	// that need no action.
	Problems []cli.Problem `json:"problems"`
	Notes    []cli.Problem `json:"notes"`
	Advice   string        `json:"advice"` // the line "What to do" of `pgproxy status`, or empty
	// Silent is true if the primary has not responded to this member's last probe or write, even if that is still tolerated.
	Silent  bool         `json:"silent"`
	Events  []pcp.Event  `json:"events"`  // newest first
	Changes []pcp.Change `json:"changes"` // history of primaries and outages, newest first
	Slots   []pcp.Slot   `json:"slots,omitempty"`
	Load    Load         `json:"load"`
	Token   bool         `json:"token"` // true if an operator token is configured, which unlocks more detail
}

// New returns a status page. It does not open a listener; see Handle.
func New(deps Deps) (*Page, error) {
	p := &Page{deps: deps, log: deps.Operator.Logger.With("part", "page"), streams: make(chan struct{}, maxStreams)}
	p.deps.Operator.Reports = withShortTimeout(deps.Operator.Reports)
	p.public, p.token = p.deps.Operator.Public(), new(pcp.Token)
	p.token.Set(deps.Operator.Token)
	if deps.Main != nil {
		p.token, p.streams = deps.Main.token, deps.Main.streams
	}
	return p, nil
}

// PrepareToken prepares a new operator token and returns a function that activates it. That function cannot
// fail.
func (p *Page) PrepareToken(token string) (use func(), err error) {
	return func() { p.token.Set(token) }, nil
}

// HasToken reports whether a request has arrived over TLS and carries the operator token.
func (p *Page) HasToken(r *http.Request) bool { return r.TLS != nil && p.token.ShownBy(r) }

// withShortTimeout limits each call of ask to reportsTimeout, because the leader may just have been lost.
func withShortTimeout(ask func(context.Context) (map[string]cluster.Reported, error)) func(context.Context) (map[string]cluster.Reported, error) {
	return func(ctx context.Context) (map[string]cluster.Reported, error) {
		ctx, cancel := context.WithTimeout(ctx, reportsTimeout)
		defer cancel()
		return ask(ctx)
	}
}

// Run keeps the page's data current until ctx is canceled.
func (p *Page) Run(ctx context.Context) error {
	var both sync.WaitGroup
	both.Go(func() { p.watch(ctx) })
	both.Go(func() { p.measure(ctx) })
	both.Wait()
	return nil
}

// watch refreshes the snapshot while at least one browser is connected.
func (p *Page) watch(ctx context.Context) {
	tick := time.NewTicker(refreshInterval)
	defer tick.Stop()
	var last time.Time
	for due := true; ; {
		changed, arrival := p.deps.Operator.Cluster.Changed(), p.viewerAdded.Next()
		if due && p.viewers.Load() > 0 {
			last = time.Now()
			if err := p.refresh(ctx); err != nil && ctx.Err() == nil {
				p.log.Warn("cannot refresh the status page", "error", err)
			}
		}
		due = true
		select {
		case <-changed:
		case <-arrival: // rate-limit these refreshes, because unauthenticated clients trigger them
			due = time.Since(last) >= refreshInterval
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// read returns the status, events and history. from determines whether the result has full or only public texts.
func (p *Page) read(ctx context.Context, from *pcp.Deps) pageState {
	diagnosed := from.Status(ctx)
	status, events, changes := cli.NewStatus(diagnosed), from.Events(), diagnosed.History
	events = events[max(0, len(events)-shownEvents):]
	slices.Reverse(events)
	slices.Reverse(changes)
	for i := range changes {
		changes[i].Reason = pcp.Brief(changes[i].Reason)
	}
	s := pageState{
		Member: p.deps.Operator.Member, Status: status, Events: events, Changes: changes, Slots: diagnosed.Slots, Token: p.token.IsSet(),
	}
	s.Problems, s.Notes = status.Problems()
	s.Advice = status.Advice()
	unreached := slices.ContainsFunc(status.Nodes, func(n pcp.Node) bool { return n.Role == "primary" && n.Status != "up" })
	s.Silent = unreached || from.Outcome != nil && from.Outcome().Failing() != nil
	return s
}

// refresh updates the public snapshot.
func (p *Page) refresh(ctx context.Context) error {
	at := time.Now()
	s := p.read(ctx, &p.public)
	p.mu.Lock()
	defer p.mu.Unlock()
	s.Load = p.mu.load
	data, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encode state: %w", err)
	}
	now := &p.mu.now
	if now.at, now.status = at, s.Status; !bytes.Equal(now.json, data) {
		now.json = data
		now.number++
	}
	p.updated.Notify()
	return nil
}

// addViewer keeps the snapshot current until the returned function is called.
func (p *Page) addViewer() (leave func()) {
	p.viewers.Add(1)
	p.viewerAdded.Notify()
	return func() { p.viewers.Add(-1) }
}

// currentSnapshot returns a recent snapshot, or the zero value if none is available within two seconds.
func (p *Page) currentSnapshot(ctx context.Context) snapshot {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	since := time.Now().Add(-refreshInterval)
	defer p.addViewer()()
	for {
		news := p.updated.Next()
		p.mu.Lock()
		now := p.mu.now
		p.mu.Unlock()
		if now.at.After(since) {
			return now
		}
		select {
		case <-news:
		case <-ctx.Done():
			return snapshot{}
		}
	}
}

//go:embed overview.html page.html page.css page.js
var files embed.FS

var documents = template.Must(template.ParseFS(files, "*.html"))

// contentSecurityPolicy allows scripts, styles and connections only from this member, and forbids turning
// strings into HTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// Handle registers the page's routes on mux.
func (p *Page) Handle(mux *http.ServeMux) {
	handle := func(pattern string, h http.HandlerFunc) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "no-store")
			w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
			w.Header().Set("Referrer-Policy", "no-referrer")
			w.Header().Set("X-Content-Type-Options", "nosniff")
			h(w, r)
		})
	}
	for _, name := range []string{"page.css", "page.js"} {
		file := func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, files, name) }
		handle("GET /"+name, file)
		handle("GET /clusters/{cluster}/"+name, file)
	}
	handle("GET /{$}", p.home)
	handle("GET /events", p.stream)
	handle("GET /clients", p.clients)
	handle("GET /clusters/{cluster}/{$}", p.ofCluster((*Page).page))
	handle("GET /clusters/{cluster}/events", p.ofCluster((*Page).stream))
	handle("GET /clusters/{cluster}/clients", p.ofCluster((*Page).clients))
}

func (p *Page) page(w http.ResponseWriter, r *http.Request) {
	text := ""
	if now := p.currentSnapshot(r.Context()); !now.at.IsZero() {
		text = now.status.Text(now.at)
	}
	type reason struct {
		Name, Meaning, Advice string
		Avoidable             bool
	}
	var reasons []reason
	for r := range routing.All {
		if r.OfRoute() {
			reasons = append(reasons, reason{r.String(), r.Meaning(), r.Advice(), r.Avoidable()})
		}
	}
	p.render(w, "page.html", struct {
		Member, Text string
		Reasons      []reason
	}{p.deps.Operator.Member, text, reasons})
}

// render responds with the named HTML template.
func (p *Page) render(w http.ResponseWriter, name string, data any) {
	var page bytes.Buffer
	if err := documents.ExecuteTemplate(&page, name, data); err != nil {
		p.log.Error("cannot render the status page", "error", err)
		http.Error(w, "cannot render the status page", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_, _ = w.Write(page.Bytes())
}

// clients responds to an operator with the sessions and pools of all members, and the full texts of problems
// and events.
func (p *Page) clients(w http.ResponseWriter, r *http.Request) {
	if r.TLS == nil {
		http.Error(w, "sessions and pools are shown over TLS only", http.StatusForbidden)
		return
	}
	if !p.token.ShownBy(r) {
		if p.refused.Count("") > 0 {
			p.log.Warn("operator connection rejected", "peer", r.RemoteAddr, "error", "the token is missing or wrong")
		}
		http.Error(w, "the token is missing or wrong", http.StatusUnauthorized)
		return
	}
	var answer struct {
		Sessions []pcp.Session `json:"sessions"`
		Pools    []pcp.Pool    `json:"pools"`
		Missing  string        `json:"missing"` // which members did not respond and why; empty if all did
		Details  pageState     `json:"details"`
	}
	operator := &p.deps.Operator
	var absent map[string]string
	answer.Sessions, absent = operator.ClusterSessions(r.Context())
	answer.Pools, _ = operator.ClusterPools(r.Context()) // absent already lists the members that did not respond
	answer.Details = p.read(r.Context(), operator)
	if cut := answer.Details.Status.CutOff; cut != nil {
		answer.Missing = cut.Error()
	} else if len(absent) > 0 {
		answer.Missing = (&pcp.Partial{Absent: absent}).Error()
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer) // a write error only means that the browser has disconnected
}
