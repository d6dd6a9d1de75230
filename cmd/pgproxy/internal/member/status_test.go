package member

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// TestStatusPortIsBounded checks that a client that holds many connections loses its oldest ones to new
// requests.
func TestStatusPortIsBounded(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := newStatusServer("", prometheus.NewRegistry(), nil, func(*http.ServeMux) {}, nil)
	s.http.ReadTimeout = 0 // the timeout would also close the connections
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.serve(ctx, listener) }()
	var kept []net.Conn
	for range maxStatusConnections + 10 {
		conn, err := net.Dial("tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		kept = append(kept, conn)
	}
	client := http.Client{Timeout: time.Minute}
	res, err := client.Get("http://" + listener.Addr().String() + "/healthz")
	if err != nil {
		t.Fatalf("the next one gets no answer: %v", err)
	}
	if got, err := io.ReadAll(res.Body); string(got) != "ok\n" || err != nil {
		t.Errorf("the next one gets %q, %v", got, err)
	}
	res.Body.Close()
	if err := kept[0].SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	if _, err := kept[0].Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the oldest one: %v, want it closed", err)
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// TestReadyz checks that a member that can serve clients is ready despite problems elsewhere, and lists those
// problems.
func TestReadyz(t *testing.T) {
	var unusable error
	s := newStatusServer("", prometheus.NewRegistry(), func(string) ([]string, error) { return []string{"h1: slow"}, unusable }, func(*http.ServeMux) {}, nil)
	for _, want := range []struct {
		code int
		body string
	}{{http.StatusOK, "ok\nh1: slow\n"}, {http.StatusServiceUnavailable, "no majority\n"}} {
		answer := httptest.NewRecorder()
		s.http.Handler.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/readyz", nil))
		if answer.Code != want.code || answer.Body.String() != want.body {
			t.Errorf("%d %q, want %d %q", answer.Code, answer.Body, want.code, want.body)
		}
		unusable = errors.New("no majority")
	}
}

// TestStatusPortTakesBoth checks that one port serves HTTP and HTTPS, and that the page can tell them apart.
func TestStatusPortTakesBoth(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	page := func(mux *http.ServeMux) {
		mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.TLS != nil) })
	}
	s := newStatusServer("", prometheus.NewRegistry(), nil, page, func() (*tls.Certificate, error) { return identity.SelfSigned("h1") })
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.serve(ctx, listener) }()
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	for scheme, want := range map[string]string{"http": "false", "https": "true"} {
		res, err := client.Get(scheme + "://" + listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(res.Body); string(got) != want || err != nil {
			t.Errorf("by %s TLS is %s, %v", scheme, got, err)
		}
		res.Body.Close()
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
