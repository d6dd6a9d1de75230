package pcp

import (
	"context"
	"io"
	"net/http"
	"sync"
)

// Local returns an in-process client of this server, for an operator whom the caller has already
// authenticated. by is the operator name to record in events.
func (s *Server) Local(by string) *Client {
	return &Client{http: &http.Client{Transport: localTransport{s.handler(), by}}, base: "http://pgproxy", server: s.deps.Member}
}

// localTransport is an http.RoundTripper that calls the handler directly, without a connection.
type localTransport struct {
	handler http.Handler
	by      string
}

// RoundTrip implements http.RoundTripper. The handler runs in a goroutine that ends when the request is
// finished or the response body is closed.
func (l localTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	asked := r.Clone(context.WithValue(r.Context(), peerKey{}, peer{name: l.by}))
	// Drop the sudo user header. Client fills it from this process's environment, so it would name whoever
	// started pgproxy instead of the operator.
	asked.Header.Del(operatorHeader)
	if asked.Body == nil {
		asked.Body = http.NoBody
	}
	body, to := io.Pipe()
	w := &localWriter{PipeWriter: to, header: make(http.Header), began: make(chan int, 1)}
	go func() {
		defer to.Close()
		l.handler.ServeHTTP(w, asked)
		w.WriteHeader(http.StatusOK) // unblock RoundTrip if the handler wrote nothing
	}()
	select {
	case status := <-w.began:
		return &http.Response{StatusCode: status, Status: http.StatusText(status), Header: w.header, Body: body, Request: r}, nil
	case <-r.Context().Done():
		body.Close()
		return nil, r.Context().Err()
	}
}

// localWriter is an http.ResponseWriter that pipes the response to the caller of RoundTrip.
type localWriter struct {
	*io.PipeWriter
	header http.Header
	once   sync.Once
	began  chan int // receives the HTTP status when the response begins
}

// Header implements http.ResponseWriter.
func (w *localWriter) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *localWriter) WriteHeader(status int) { w.once.Do(func() { w.began <- status }) }
