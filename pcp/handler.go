package pcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// httpError is an error with the HTTP status that it is answered with.
type httpError struct {
	status int
	text   string
}

func (r *httpError) Error() string { return r.text }

func refuse(status int, format string, args ...any) error {
	return &httpError{status, fmt.Sprintf(format, args...)}
}

// conflict is an order that cannot be as things are.
func conflict(format string, args ...any) error {
	return refuse(http.StatusConflict, format, args...)
}

// statusOf returns what an error is answered with.
func statusOf(err error) int {
	if r, ok := errors.AsType[*httpError](err); ok {
		return r.status
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return http.StatusGatewayTimeout
	}
	return http.StatusServiceUnavailable
}

// request is one request of an operator who may make it.
type request struct {
	*http.Request
	by   string // who asks
	verb string
	body []byte
	out  *response
	cut  *CutOff // nil: this member knows what it says
}

// flag reports whether the request has ?name=1.
func (r *request) flag(name string) bool {
	v := r.URL.Query().Get(name)
	return v == "1" || v == "true"
}

// decode reads the order. A field that is not known is an error: it might be what
// the operator cared for.
func (r *request) decode(into any) error {
	d := json.NewDecoder(strings.NewReader(string(r.body)))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return refuse(http.StatusBadRequest, "the request is malformed: %v", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return refuse(http.StatusBadRequest, "the request is malformed: something follows its end")
	}
	return nil
}

// verb is one request that the server knows.
type verb func(ctx context.Context, r *request) error

func (s *Server) verbs() map[string]verb {
	return map[string]verb{
		"GET nodes":    s.nodes,
		"GET watchdog": s.watchdog,
		"GET health":   s.health,
		"GET pools":    s.pools,
		"GET sessions": s.sessions,
		"GET events":   s.events,
		"GET history":  s.history,
		"GET config":   s.config,

		"POST adopt":           s.awaitState(s.adopt),
		"POST attach":          s.awaitState(s.attach),
		"POST detach":          s.awaitState(s.detach),
		"POST recover":         s.awaitState(s.recover),
		"POST promote":         s.awaitState(s.promote),
		"POST failover":        s.awaitState(s.failover),
		"POST pause":           s.awaitState(s.pause),
		"POST resume":          s.awaitState(s.resume),
		"POST watchdog/add":    s.awaitState(s.addMember),
		"POST watchdog/remove": s.awaitState(s.removeMember),
		"POST vip/move":        s.awaitState(s.moveAddress),
		"POST kill":            s.kill,
		"POST profile":         s.profile,
		"POST reload":          s.reload,
		"POST stop":            s.stop,
	}
}

// awaitState makes an order wait for the State to be known: a member that has just been
// started reads its log first, and would refuse by what was long ago. So would one that is cut off.
func (s *Server) awaitState(run verb) verb {
	return func(ctx context.Context, r *request) error {
		late := time.NewTimer(reportWait)
		defer late.Stop()
		if err := s.awaitMajority(ctx, late.C); err != nil {
			return err
		}
		select {
		case <-s.deps.Ready:
			return run(ctx, r)
		case <-late.C:
			return refuse(http.StatusServiceUnavailable, "%s does not know the state of the cluster yet; nothing was changed", s.deps.Member)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// awaitMajority gives a member that is cut off until late to be connected again, if it was cut off just now.
func (s *Server) awaitMajority(ctx context.Context, late <-chan time.Time) error {
	again := time.NewTicker(reportWait / 20)
	defer again.Stop()
	for {
		cut := s.deps.cutOff()
		long := cut != nil && time.Since(cut.Since) > orderTimeout
		if cut == nil || !long && s.deps.Watchdog().Quorum {
			return nil
		}
		refused := refuse(http.StatusServiceUnavailable, "nothing was changed: %v", cut)
		if long {
			return refused
		}
		select {
		case <-again.C:
		case <-late:
			return refused
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// handler answers all requests of a listener.
func (s *Server) handler() http.Handler {
	verbs := s.verbs()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		out := newAnswer(w)
		name, ok := strings.CutPrefix(r.URL.Path, "/v1/")
		run, known := verbs[r.Method+" "+name]
		if !ok || !known {
			name = ""
		}
		err := s.answer(r, name, run, out)
		if err != nil {
			out.fail(err)
		}
		s.metrics.count(name, out.status)
		if err != nil || r.Method == http.MethodPost && name != "" {
			s.report(r, name, out, err)
		}
	})
}

// answer runs one request.
func (s *Server) answer(r *http.Request, name string, run verb, out *response) error {
	by, err := s.operator(r)
	if err != nil {
		out.w.Header().Set("Connection", "close") // a stranger's takes a slot
		return err
	}
	by = person(by, r.Header)
	out.by = by
	if run == nil || name == "" {
		return refuse(http.StatusNotFound, "unknown request %s %s", r.Method, r.URL.Path)
	}
	body, err := readBody(out, r)
	if err != nil {
		return err
	}
	cut := s.deps.cutOff()
	if cut != nil && r.Method == http.MethodGet {
		if err := cut.tell(out.w.Header()); err != nil {
			return err
		}
	}
	return run(r.Context(), &request{Request: r, by: by, verb: name, body: body, out: out, cut: cut})
}

// readBody reads a body of bounded size in bounded time.
func readBody(out *response, r *http.Request) ([]byte, error) {
	out.readDeadline(time.Now().Add(readTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(out.w, r.Body, maxBody))
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, refuse(http.StatusRequestEntityTooLarge, "the request is longer than %d bytes", maxBody)
	}
	if err != nil {
		return nil, refuse(http.StatusBadRequest, "read the request: %v", err)
	}
	out.readDeadline(time.Time{}) // net/http notices from now on when the client leaves
	return body, nil
}

// report logs an order and what came of it, and what was refused at most once a
// minute.
func (s *Server) report(r *http.Request, name string, out *response, err error) {
	if out.status == http.StatusForbidden || out.status == http.StatusUnauthorized || out.status == http.StatusTooManyRequests {
		if s.refused.Count("") > 0 {
			s.log.Warn("operator refused", "peer", r.RemoteAddr, "error", err)
		}
		return
	}
	if errors.Is(err, errLeft) {
		return
	}
	if err != nil {
		s.log.Info("operator's request failed", "verb", name, "by", out.by, "error", err)
		return
	}
	s.log.Info("operator's order", "verb", name, "by", out.by, "result", out.done)
}
