package pcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
)

// httpError is an error with the HTTP status to respond with.
type httpError struct {
	status int
	error
}

func (r *httpError) Unwrap() error { return r.error }

func httpErrorf(status int, format string, args ...any) error {
	return &httpError{status, fmt.Errorf(format, args...)}
}

// conflict returns an error with status 409, for a command that is not possible in the current state.
func conflict(format string, args ...any) error {
	return httpErrorf(http.StatusConflict, format, args...)
}

// statusOf returns the HTTP status for err.
func statusOf(err error) int {
	if r, ok := errors.AsType[*httpError](err); ok {
		return r.status
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return http.StatusGatewayTimeout
	}
	return http.StatusServiceUnavailable
}

// request is an authenticated request.
type request struct {
	*http.Request
	by     string // name of the operator
	verb   string
	body   []byte
	out    *response
	cutOff *CutOff // non-nil if this member has lost its majority
	dryRun bool    // propose checks the command and returns errDryRun
	// proposed is true once the request has changed the cluster state.
	proposed bool
}

// errDryRun means that a command would have been proposed.
var errDryRun = errors.New("this was a dry run")

// flag reports whether the query parameter name is "1" or "true".
func (r *request) flag(name string) bool {
	v := r.URL.Query().Get(name)
	return v == "1" || v == "true"
}

// decode parses the JSON body of a command. It rejects unknown fields, because ignoring an option could make
// the command do something that the operator did not intend.
func (r *request) decode(into any) error {
	d := json.NewDecoder(strings.NewReader(string(r.body)))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return httpErrorf(http.StatusBadRequest, "the request is malformed: %v", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return httpErrorf(http.StatusBadRequest, "the request is malformed: unexpected data after the JSON value")
	}
	return nil
}

// verb is the handler of one endpoint.
type verb func(ctx context.Context, r *request) error

func (s *Server) verbs() map[string]verb {
	return map[string]verb{
		"GET status":   s.status,
		"GET nodes":    s.nodes,
		"GET watchdog": s.watchdog,
		"GET health":   s.health,
		"GET pools":    s.pools,
		"GET routing":  s.routing,
		"GET sessions": s.sessions,
		"GET events":   s.events,
		"GET history":  s.history,
		"GET config":   s.config,
		"GET clusters": s.clusters,
		"GET slots":    s.slots,
		"GET report":   s.bugReport,

		"GET config/diff":    s.configDiff,
		"GET config/shared":  s.showConfig,
		"POST config/shared": s.awaitState(s.changeConfig),

		"POST adopt":           s.awaitState(s.adopt),
		"POST attach":          s.awaitState(s.attach),
		"POST detach":          s.awaitState(s.detach),
		"POST recover":         s.awaitState(s.recover),
		"POST restore":         s.awaitState(s.restore),
		"POST promote":         s.awaitState(s.promote),
		"POST promote/plan":    s.awaitState(s.planPromote),
		"POST promote/prepare": s.awaitState(s.preparePromote),
		"POST leave/plan":      s.awaitState(s.planLeave),
		"POST restart/cancel":  s.awaitState(s.cancelRestart),
		"POST restart":         s.awaitState(s.restart),
		"POST restart/plan":    s.awaitState(s.planRestart),
		"POST upgrade":         s.awaitState(s.upgrade),
		"POST upgrade/plan":    s.awaitState(s.planUpgrade),
		"POST failover":        s.awaitState(s.failover),
		"POST pause":           s.awaitState(s.pause),
		"POST resume":          s.awaitState(s.resume),
		"POST watchdog/add":    s.awaitState(s.addMember),
		"POST watchdog/remove": s.awaitState(s.removeMember),
		"POST slots/forget":    s.awaitState(s.forgetSlots),
		"POST token":           s.awaitState(s.joinToken),
		"POST vip/move":        s.awaitState(s.moveAddress),
		"POST takeover":        s.takeover,
		"POST takeover/plan":   s.planTakeover,
		"POST watchdog/rejoin": s.rejoin,
		"POST watchdog/create": s.createCluster,
		"POST kill":            s.kill,
		"POST profile":         s.profile,
		"POST reload":          s.reload,
		"POST events/test":     s.testHooks,
		"POST stop":            s.stop,
	}
}

// awaitState wraps a command so that it first waits up to Timers.CatchUpWait for this member's cluster state to be
// current. A member that is still replaying its Raft log after startup, or that has lost contact with the
// majority, would otherwise validate the command against a stale state.
func (s *Server) awaitState(run verb) verb {
	return func(ctx context.Context, r *request) error {
		late := time.NewTimer(s.deps.Timers.CatchUpWait())
		defer late.Stop()
		if err := s.awaitMajority(ctx, late.C); err != nil {
			return err
		}
		select {
		case <-s.deps.Ready:
			return run(ctx, r)
		case <-late.C:
			return httpErrorf(http.StatusServiceUnavailable, "%s has not caught up with the cluster state yet; nothing was changed", s.deps.Member)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// awaitMajority returns nil if this member is connected to a majority of the members. If it lost that
// connection less than commandTimeout ago, awaitMajority waits for the connection to come back, and gives up
// when late fires. After a longer loss it fails immediately.
func (s *Server) awaitMajority(ctx context.Context, late <-chan time.Time) error {
	again := time.NewTicker(electionPoll)
	defer again.Stop()
	for {
		cut := s.deps.cutOff()
		long := cut != nil && time.Since(cut.Since) > commandTimeout
		if cut == nil || !long && s.deps.Watchdog().Quorum {
			return nil
		}
		refusal := httpErrorf(http.StatusServiceUnavailable, "nothing was changed: %v", cut)
		if long {
			return refusal
		}
		select {
		case <-again.C:
		case <-late:
			return refusal
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// handler returns the HTTP handler for all endpoints.
func (s *Server) handler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		out := newResponse(w)
		out.log = s.log
		cluster, name := splitPath(r.URL.Path)
		name, public := strings.CutPrefix(name, publicPrefix)
		if s.endpoints[r.Method+" "+name] == nil || public && !slices.Contains(publicVerbs, r.Method+" "+name) {
			name = ""
		}
		err := s.handleRequest(r, cluster, name, public, out)
		if err != nil {
			out.fail(err)
		}
		if name != "clusters" { // the commands send this request before each query
			s.metrics.count(name, out.status)
		}
		if err != nil || r.Method == http.MethodPost && name != "" {
			s.logRequest(r, name, out, err)
		}
	})
}

// handleRequest authenticates a request, reads its body and calls the endpoint with the given name.
func (s *Server) handleRequest(r *http.Request, cluster, name string, public bool, out *response) error {
	by, err := s.authenticate(r)
	if err != nil {
		out.w.Header().Set("Connection", "close") // free the connection slot that an unauthenticated client occupies
		return err
	}
	by = withSudoUser(by, r.Header)
	out.by = by
	if name == "" {
		return httpErrorf(http.StatusNotFound, "unknown request %s %s", r.Method, r.URL.Path)
	}
	limit := int64(maxBody)
	if name == "config/shared" {
		limit = maxSharedBody
	}
	body, err := readBody(out, r, limit)
	if err != nil {
		return err
	}
	target, err := s.serverFor(cluster, r.Method+" "+name)
	if err != nil {
		return err
	}
	out.log = target.log
	if public {
		target = target.public()
	}
	cut := target.deps.cutOff()
	if cut != nil && r.Method == http.MethodGet {
		if err := cut.setHeader(out.w.Header()); err != nil {
			return err
		}
	}
	return target.endpoints[r.Method+" "+name](r.Context(), &request{Request: r, by: by, verb: name, body: body, out: out, cutOff: cut})
}

// readBody reads the request body, subject to readTimeout and a limit in bytes.
func readBody(out *response, r *http.Request, limit int64) ([]byte, error) {
	out.readDeadline(time.Now().Add(readTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(out.w, r.Body, limit))
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, httpErrorf(http.StatusRequestEntityTooLarge, "the request is longer than %d bytes", limit)
	}
	if err != nil {
		return nil, httpErrorf(http.StatusBadRequest, "read the request: %v", err)
	}
	// Clear the read deadline, so that net/http keeps reading in the background and notices if the client
	// disconnects.
	out.readDeadline(time.Time{})
	return body, nil
}

// logRequest logs the result of a command or of a failed request. Rejected authentication is logged at most
// once a minute.
func (s *Server) logRequest(r *http.Request, name string, out *response, err error) {
	if out.status == http.StatusForbidden || out.status == http.StatusUnauthorized || out.status == http.StatusTooManyRequests {
		if s.refused.Count("") > 0 {
			s.log.Warn("operator connection rejected", "peer", r.RemoteAddr, "error", err)
		}
		return
	}
	if errors.Is(err, errClientGone) {
		return
	}
	if err != nil {
		out.log.Info("operator request failed", "verb", name, "by", out.by, "error", err)
		return
	}
	out.log.Info("operator command completed", "verb", name, "by", out.by, "result", out.done)
}
