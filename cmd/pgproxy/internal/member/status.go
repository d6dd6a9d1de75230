package member

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
)

// maxStatusConnections limits the connections to the status port, which anyone can open. Beyond the
// limit, the client address with the most connections loses its oldest one.
const maxStatusConnections = 256

// These limit the responses that are computed at once. Each of them may also open a connection to the leader.
const (
	maxScrapes         = 4
	maxReadinessChecks = 16
)

// statusReadTimeout limits the time for a TLS handshake and a request.
const statusReadTimeout = 5 * time.Second

// statusServer serves /metrics, /healthz (the process is alive), /readyz (it can serve clients) and the
// status page, over both HTTP and HTTPS.
type statusServer struct {
	address string
	tls     *tls.Config
	http    http.Server
	// isBalancer reports whether an address may send a PROXY header. If it is nil, no address may.
	isBalancer func(netip.Addr) bool
	gate       *statusGate
	// allMetrics provides /metrics for a request with the token.
	allMetrics prometheus.Gatherer
}

func newStatusServer(address string, metrics prometheus.Gatherer, readiness func(cluster string) (problems []string, err error), page func(*http.ServeMux), certificate func() (*tls.Certificate, error)) *statusServer {
	s := &statusServer{address: address, allMetrics: metrics, tls: pageTLS(certificate), http: http.Server{
		ConnContext:    withConn,
		ReadTimeout:    statusReadTimeout,
		WriteTimeout:   30 * time.Second,
		IdleTimeout:    time.Minute,
		MaxHeaderBytes: 16 << 10,
	}}
	mux := http.NewServeMux()
	page(mux)
	scrapes, checks := make(chan struct{}, maxScrapes), make(chan struct{}, maxReadinessChecks)
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		from := metrics
		if s.gate.showsToken(r) {
			from = s.allMetrics
		}
		gather := func() ([]*dto.MetricFamily, error) { return inSlot(r.Context(), scrapes, from.Gather) }
		promhttp.HandlerFor(prometheus.GathererFunc(gather), promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	ready := func(w http.ResponseWriter, r *http.Request) {
		check := func() ([]string, error) { return readiness(r.PathValue("cluster")) }
		switch problems, err := inSlot(r.Context(), checks, check); {
		case errors.Is(err, errUnknownCluster):
			http.Error(w, err.Error(), http.StatusNotFound)
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default: // problems elsewhere in the cluster are listed, but this member is still ready
			fmt.Fprintln(w, strings.Join(append([]string{"ok"}, problems...), "\n"))
		}
	}
	mux.HandleFunc("GET /readyz", ready)
	mux.HandleFunc("GET /readyz/{cluster}", ready)
	s.http.Handler = withTLS(s.guard(mux))
	return s
}

// inSlot calls compute while it holds one of the slots.
func inSlot[T any](ctx context.Context, slots chan struct{}, compute func() ([]T, error)) ([]T, error) {
	if err := cpulimit.Wait(ctx, slots); err != nil {
		return nil, err
	}
	defer func() { <-slots }()
	return compute()
}

// Run serves the status port until ctx is canceled.
func (s *statusServer) Run(ctx context.Context) error {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", strings.Replace(s.address, "*:", ":", 1))
	if err != nil {
		return err
	}
	return s.serve(ctx, listener)
}

func (s *statusServer) serve(ctx context.Context, listener net.Listener) error {
	defer context.AfterFunc(ctx, func() { _ = s.http.Close() })()
	if err := s.http.Serve(&dualListener{halfopen.Listen(listener, halfopen.Limits{Max: maxStatusConnections}), s.tls, cpulimit.New(1), s.isBalancer}); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
