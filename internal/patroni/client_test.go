package patroni

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// leaderAPI responds as the Patroni of the leader h1 does. The entries of replace take the place of its
// responses, by path.
func leaderAPI(replace map[string]string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		scheme := map[bool]string{false: "http", true: "https"}[r.TLS != nil]
		body, ok := replace[r.URL.Path]
		if !ok {
			body = map[string]string{
				"/primary": `{"state": "running", "role": "master", "patroni": {"scope": "lab"}}`,
				"/config":  `{"ttl": "40", "loop_wait": 5}`,
				"/cluster": `{"members": [{"name": "h1", "role": "leader", "host": "127.0.0.1", "api_url": "API/patroni", "tags": {"noloadbalance": true}}]}`,
			}[r.URL.Path]
		}
		fmt.Fprint(w, strings.ReplaceAll(body, "API", scheme+"://"+r.Host))
	}
}

func check(t *testing.T, cfg Config, password string, backends ...cluster.Spec) Checked {
	t.Helper()
	client, err := NewClient(cfg, password)
	if err != nil {
		t.Fatal(err)
	}
	return client.check(t.Context(), time.Minute, backends)
}

func wantTrouble(t *testing.T, got Checked, want string) {
	t.Helper()
	if text := strings.Join(got.Troubles, "; "); !strings.Contains(text, want) || want == "" && text != "" {
		t.Errorf("the trouble is %q, want %q", text, want)
	}
}

func TestTLSAndPassword(t *testing.T) {
	ca := fake.NewAuthority(t)
	api := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "api" || password != "right" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		leaderAPI(nil)(w, r)
	}))
	api.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Pair("127.0.0.1")}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool()}
	api.TLS.ClientCAs.AddCert(ca.Cert)
	api.Config.ErrorLog = log.New(io.Discard, "", 0)
	api.StartTLS()
	defer api.Close()

	right := Config{URLs: []string{api.URL}, User: "api", CAFile: ca.File}
	right.CertFile, right.KeyFile = ca.Files("pgproxy")
	got := check(t, right, "right")
	wantTrouble(t, got, "")
	if want := []string{"h1"}; !slices.Equal(got.Unbalanced, want) {
		t.Errorf("the backends with noloadbalance are %v, want %v", got.Unbalanced, want)
	}
	if want := []cluster.Spec{{Name: "h1", Address: "127.0.0.1:5432", Weight: 1}}; !slices.Equal(got.Backends, want) || got.FailoverTime != 45*time.Second {
		t.Errorf("Check returns %+v", got)
	}
	wantTrouble(t, check(t, right, "wrong"), "HTTP status 401")

	client, err := NewClient(right, "right")
	if err != nil {
		t.Fatal(err)
	}
	client.Check(t.Context(), nil)
	if got := client.certificates.Faults(); len(got) != 1 || got[0].Peer != api.URL { // the certificate expires in an hour
		t.Errorf("the faults are %v, want one for %s", got, api.URL)
	}

	otherCA, noCert, plain := right, right, right
	otherCA.CAFile = fake.NewAuthority(t).File
	wantTrouble(t, check(t, otherCA, "right"), "failover.patroni.ca_file")
	noCert.CertFile, noCert.KeyFile = "", ""
	wantTrouble(t, check(t, noCert, "right"), "failover.patroni.cert_file")

	unencrypted := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the password was sent without TLS") }))
	defer unencrypted.Close()
	plain.BackendURLs = map[string]string{"h1": unencrypted.URL}
	wantTrouble(t, check(t, plain, "right"), "does not use TLS")
}

func TestUnexpectedResponses(t *testing.T) {
	long := strings.Repeat("a", 2000)
	for _, test := range []struct{ path, body, want string }{
		{"/primary", "<html>", "does not respond to GET /primary as Patroni does"},
		{"/primary", "{}", "does not respond to GET /primary as Patroni does"},
		{"/primary", `{"role": "master", "patroni": {"scope": "` + long + `"}}`, "does not respond to GET /primary as Patroni does"},
		{"/config", `{"ttl": -1}`, "does not respond to GET /config as Patroni does"},
		{"/config", `{"ttl": 20}`, "ttl must exceed loop_wait + retry_timeout"},
		{"/cluster", `{"members": []}`, "lists no member"},
		{"/cluster", `{"members": [{"name": "h1", "host": "a b", "api_url": "API"}]}`, "lists no member"},
		{"/cluster", `{"members": [{"name": "` + long + `", "host": "127.0.0.1", "api_url": "API"}]}`, "lists no member"},
		{"/cluster", `{"members": [{"name": "h1", "host": "` + long + `", "api_url": "API"}]}`, "lists no member"},
		{"/cluster", `{"members": [{"name": "h1", "host": "127.0.0.1", "api_url": "API/` + long + `"}]}`, "lists no member"},
		{"/cluster", `{"members": [{"name": "h9", "role": "leader", "host": "127.0.0.9", "api_url": "API"}]}`, "Patroni's leader h9 (127.0.0.9:5432) is not in backends"},
		{"/cluster", `{"members": [{"name": "other name", "host": "127.0.0.1", "api_url": "API"}]}`, ""},
	} {
		api := httptest.NewServer(leaderAPI(map[string]string{test.path: test.body}))
		wantTrouble(t, check(t, Config{URLs: []string{api.URL}}, "", cluster.Spec{Name: "h1", Address: "127.0.0.1:5432"}), test.want)
		api.Close()
	}
}

// TestRestartWithoutConfiguredURL checks that a Tracker finds the leader through the stored members.
func TestRestartWithoutConfiguredURL(t *testing.T) {
	leader := httptest.NewServer(leaderAPI(nil))
	defer leader.Close()
	configured := httptest.NewServer(leaderAPI(map[string]string{
		"/cluster": `{"members": [{"name": "h1", "host": "127.0.0.1", "api_url": "` + leader.URL + `", "tags": {"noloadbalance": true}}]}`,
	}))
	defer configured.Close()
	client, err := NewClient(Config{URLs: []string{configured.URL}}, "")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "patroni.json")
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Address: "127.0.0.1:5432"}}}
	for range 2 {
		var changed notify.Notifier
		tracker := NewTracker(client, Deps{
			File: file, State: func() *cluster.State { return state }, StateChanged: func() <-chan struct{} { return nil },
			Changed: changed.Notify, Logger: slog.New(slog.DiscardHandler),
		})
		if tracker.Left("h1") > 0 {
			t.Fatal("there is a lease before Patroni has responded")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		var running sync.WaitGroup
		running.Go(func() { _ = tracker.Run(ctx) })
		for next := changed.Next(); tracker.Left("h1") <= 0 && ctx.Err() == nil; next = changed.Next() {
			select {
			case <-next:
			case <-ctx.Done():
			}
		}
		r := tracker.Report()
		cancel()
		running.Wait()
		if r.Leader != "h1" || len(r.Members) != 1 || !r.Members[0].NoLoadBalance {
			t.Fatalf("the report is %+v", r)
		}
		configured.Close()
	}
}

// TestNameServerFails checks that the requests, on which the lease depends, continue with the last known address.
func TestNameServerFails(t *testing.T) {
	server := httptest.NewServer(leaderAPI(nil))
	defer server.Close()
	client, err := NewClient(Config{URLs: []string{strings.Replace(server.URL, "127.0.0.1", "h1.test", 1)}}, "")
	if err != nil {
		t.Fatal(err)
	}
	var answered atomic.Bool
	client.Names = hostnames.New(slog.New(slog.DiscardHandler))
	client.Names.Lookup = func(context.Context, string, string) ([]netip.Addr, error) {
		if answered.Swap(true) {
			return nil, &net.DNSError{IsTimeout: true}
		}
		return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
	}
	for range 2 {
		wantTrouble(t, client.check(t.Context(), time.Minute, nil), "")
	}
}
