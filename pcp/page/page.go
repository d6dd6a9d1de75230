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
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/console"
)

const (
	// lookInterval is how often what is not the State is looked at while somebody has the page open.
	lookInterval = time.Second
	// reportsTimeout is for the leader. Without one the page does not wait.
	reportsTimeout = 300 * time.Millisecond
	// shownEvents is how many of the last events the page shows.
	shownEvents = 50
)

// Deps is what the page shows.
type Deps struct {
	// Operator is what operators are answered from. Its Registerer is not used.
	Operator pcp.Deps
	// Metrics are this member's.
	Metrics prometheus.Gatherer
}

// Page is the status page of one member.
type Page struct {
	deps      Deps
	log       *slog.Logger
	server    *pcp.Server
	operator  *pcp.Client // of server; only for requests that have shown the token
	public    pcp.Deps
	everybody *pcp.Client // of public
	refused   logthrottle.Throttle

	browsers atomic.Int64    // that want to know how things are now
	arrival  notify.Notifier // of one more
	streams  chan struct{}   // a place for each stream

	mu struct {
		sync.Mutex
		now    state
		load   Load     // of all members
		points [][]byte // of the plots, in JSON, the oldest first
		number uint64   // of the last point; the first is 1
	}
	news notify.Notifier // of mu
}

// state is how the cluster was at a moment.
type state struct {
	at     time.Time
	number uint64 // one more for each change of json
	json   []byte
	text   string // of `pgproxy status`
}

// shown is a state as the browser gets it.
type shown struct {
	Member string `json:"member"`
	// Status is what `pgproxy status -o json` writes.
	Status console.Status `json:"status"`
	// Problems are what `pgproxy status` lists, in its order and words. Those that need nobody follow as Notes.
	Problems []console.Problem `json:"problems"`
	Notes    []console.Problem `json:"notes"`
	Events   []pcp.Event       `json:"events"`  // newest first
	Changes  []pcp.Change      `json:"changes"` // of the primary, newest first
	Load     Load              `json:"load"`
	Token    bool              `json:"token"` // there is one, by which an operator may see more
}

// New makes a page. It opens nothing.
func New(deps Deps) (*Page, error) {
	p := &Page{deps: deps, log: deps.Operator.Logger.With("part", "page"), streams: make(chan struct{}, maxStreams)}
	deps.Operator.Reports = briefly(deps.Operator.Reports)
	deps.Operator.Registerer = prometheus.NewRegistry() // browsers are no operators to count
	var err error
	if p.server, err = pcp.New(pcp.Config{}, deps.Operator); err != nil {
		return nil, err
	}
	p.public = deps.Operator.Public()
	p.public.Registerer = prometheus.NewRegistry()
	open, err := pcp.New(pcp.Config{}, p.public)
	if err != nil {
		return nil, err
	}
	p.operator, p.everybody = p.server.Local("the status page"), open.Local("the status page")
	return p, nil
}

// PrepareToken returns what replaces the operators' token, which cannot fail.
func (p *Page) PrepareToken(token string) (use func(), err error) {
	return p.server.PrepareToken(token)
}

// briefly asks the leader, who may just have been lost, for a short time only.
func briefly(ask func(context.Context) (map[string]cluster.Reported, error)) func(context.Context) (map[string]cluster.Reported, error) {
	return func(ctx context.Context) (map[string]cluster.Reported, error) {
		ctx, cancel := context.WithTimeout(ctx, reportsTimeout)
		defer cancel()
		return ask(ctx)
	}
}

// Run follows the cluster until ctx ends.
func (p *Page) Run(ctx context.Context) error {
	var both sync.WaitGroup
	both.Go(func() { p.watch(ctx) })
	both.Go(func() { p.measure(ctx) })
	both.Wait()
	return nil
}

// watch keeps the state up to date while a browser wants to know it.
func (p *Page) watch(ctx context.Context) {
	tick := time.NewTicker(lookInterval)
	defer tick.Stop()
	var last time.Time
	for due := true; ; {
		changed, arrival := p.deps.Operator.Cluster.Changed(), p.arrival.Next()
		if due && p.browsers.Load() > 0 {
			last = time.Now()
			if err := p.look(ctx); err != nil && ctx.Err() == nil {
				p.log.Warn("the status page is not up to date", "error", err)
			}
		}
		due = true
		select {
		case <-changed:
		case <-arrival: // anybody may come, as often as he likes
			due = time.Since(last) >= lookInterval
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// read asks this member how the cluster is. The client decides how much the response holds.
func (p *Page) read(ctx context.Context, client *pcp.Client) (shown, error) {
	status, err := console.ReadStatus(ctx, client)
	if err != nil {
		return shown{}, err
	}
	// A member that is cut off answers with an error beside what it knows.
	events, _ := client.Events(ctx)
	changes, _ := client.History(ctx)
	events = events[max(0, len(events)-shownEvents):]
	slices.Reverse(events)
	slices.Reverse(changes)
	for i := range changes {
		changes[i].Reason = pcp.Brief(changes[i].Reason)
	}
	s := shown{
		Member: p.deps.Operator.Member, Status: status, Events: events, Changes: changes, Token: p.server.HasToken(),
	}
	s.Problems, s.Notes = status.Problems()
	return s, nil
}

// look updates the state that everybody gets.
func (p *Page) look(ctx context.Context) error {
	at := time.Now()
	s, err := p.read(ctx, p.everybody)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s.Load = p.mu.load
	data, err := json.Marshal(s)
	if err != nil {
		return fmt.Errorf("encode state: %w", err)
	}
	now := &p.mu.now
	if now.at, now.text = at, s.Status.Text(at); !bytes.Equal(now.json, data) {
		now.json = data
		now.number++
	}
	p.news.Notify()
	return nil
}

// arrive has the state kept up to date until leave is called.
func (p *Page) arrive() (leave func()) {
	p.browsers.Add(1)
	p.arrival.Notify()
	return func() { p.browsers.Add(-1) }
}

// text returns what `pgproxy status` says now; "" where that takes too long.
func (p *Page) text(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	since := time.Now().Add(-lookInterval)
	defer p.arrive()()
	for {
		news := p.news.Next()
		p.mu.Lock()
		now := p.mu.now
		p.mu.Unlock()
		if now.at.After(since) {
			return now.text
		}
		select {
		case <-news:
		case <-ctx.Done():
			return ""
		}
	}
}

//go:embed page.html page.css page.js
var files embed.FS

var document = template.Must(template.ParseFS(files, "page.html"))

// policy lets the browser run and load what comes from this member only, and no text become HTML.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// Handle adds the page to the routes of a server.
func (p *Page) Handle(mux *http.ServeMux) {
	handle := func(pattern string, h http.HandlerFunc) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "no-store")
			w.Header().Set("Content-Security-Policy", policy)
			w.Header().Set("Referrer-Policy", "no-referrer")
			w.Header().Set("X-Content-Type-Options", "nosniff")
			h(w, r)
		})
	}
	file := func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, files, r.URL.Path) }
	handle("GET /{$}", p.page)
	handle("GET /page.css", file)
	handle("GET /page.js", file)
	handle("GET /events", p.stream)
	handle("GET /clients", p.clients)
}

func (p *Page) page(w http.ResponseWriter, r *http.Request) {
	var page bytes.Buffer
	if err := document.Execute(&page, struct{ Member, Text string }{p.deps.Operator.Member, p.text(r.Context())}); err != nil {
		p.log.Error("make status page", "error", err)
		http.Error(w, "the page cannot be made", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_, _ = w.Write(page.Bytes())
}

// clients answers an operator with the sessions and pools of all members, and with the full text of problems and events.
func (p *Page) clients(w http.ResponseWriter, r *http.Request) {
	if r.TLS == nil {
		http.Error(w, "sessions and pools are shown over TLS only", http.StatusForbidden)
		return
	}
	if !p.server.ShowsToken(r) {
		if p.refused.Count("") > 0 {
			p.log.Warn("operator refused", "peer", r.RemoteAddr, "error", "the token is missing or wrong")
		}
		http.Error(w, "the token is missing or wrong", http.StatusUnauthorized)
		return
	}
	var answer struct {
		Sessions []pcp.Session `json:"sessions"`
		Pools    []pcp.Pool    `json:"pools"`
		Missing  string        `json:"missing"` // which members have not answered, and why; "" all have
		Details  *shown        `json:"details,omitempty"`
	}
	var err error
	if answer.Sessions, err = p.operator.Sessions(r.Context()); err != nil {
		answer.Missing = err.Error()
	}
	answer.Pools, _ = p.operator.Pools(r.Context()) // as for sessions
	if details, err := p.read(r.Context(), p.operator); err == nil {
		answer.Details = &details
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer) // the browser may have gone
}
