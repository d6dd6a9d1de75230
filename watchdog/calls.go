package watchdog

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// peerKey is the context key for the name of the calling member.
type peerKey struct{}

// memberConn wraps a tls.Conn so that net/http does not recognize it as one. The handshake is already done,
// and net/http would reject the ALPN protocol name, which it does not know.
type memberConn struct{ *tls.Conn }

// serve handles calls from other members until ctx ends. Every caller has proved that it knows the secret, so
// the limits here protect against broken peers, not attackers.
func (w *Watchdog) serve(ctx context.Context, in net.Listener) {
	server := &http.Server{
		Handler:           w.refuseOtherClusters(w.callHandler()),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       10 * time.Second,
		WriteTimeout:      time.Minute, // long, because a probe call may wait for a hung server
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(w.log.Handler(), slog.LevelDebug),
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			peer := ""
			if c, ok := c.(memberConn); ok {
				peer = identity.Peer(c.ConnectionState())
			}
			return context.WithValue(ctx, peerKey{}, peer)
		},
	}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(in); !errors.Is(err, http.ErrServerClosed) && ctx.Err() == nil {
		w.fail(fmt.Errorf("serve requests from the other members: %w", err))
	}
}

// callHandler returns the handler for all calls between members. Requests that change the cluster state or
// the membership, confirm the leader, or carry an operator's command are decoded strictly. The others, such
// as lease requests with their reports, may contain unknown fields from a newer version.
func (w *Watchdog) callHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /padded", respondPadded)
	handleCall(mux, "hello", lenient, func(_ context.Context, member string, q helloRequest) (memberInfo, error) {
		if q.Stranded {
			w.noteStranded(member)
		}
		w.noteCaller(member, q)
		return w.info()
	})
	handleCall(mux, "hears", lenient, func(ctx context.Context, _ string, _ struct{}) (reachableResponse, error) {
		return w.reachableMembers(ctx), nil
	})
	handleCall(mux, "stopping", lenient, func(_ context.Context, _ string, q leaveRequest) (struct{}, error) {
		w.partner.stopped.Store(&q.Boot)
		return struct{}{}, nil
	})
	handleCall(mux, "nonce", strict, func(_ context.Context, _ string, q nonceRequest) (nonceResponse, error) { return w.echoNonce(q) })
	handleCall(mux, "probe", lenient, func(ctx context.Context, _ string, q probeRequest) (leaseRequest, error) {
		return w.handleProbe(ctx, q)
	})
	handleCall(mux, "cancel", lenient, func(ctx context.Context, _ string, q cancelRequest) (cancelResponse, error) {
		return w.handleCancel(ctx, q), nil
	})
	handleCall(mux, "operate", strict, func(ctx context.Context, member string, q operateRequest) (json.RawMessage, error) {
		if err := w.node.Load().requireMember(member, "operate"); err != nil {
			return nil, err
		}
		return w.handleOperate(ctx, q)
	})
	handleLeaderCall(w, mux, "lease", lenient, func(ctx context.Context, l *leadership, member string, q leaseRequest) (leaseResponse, error) {
		return l.lease(ctx, member, q)
	})
	handleLeaderCall(w, mux, "reports", lenient, func(_ context.Context, l *leadership, _ string, _ struct{}) (reportsResponse, error) {
		return l.agedReports(), nil
	})
	handleLeaderCall(w, mux, "status", lenient, func(_ context.Context, l *leadership, _ string, _ struct{}) (Status, error) {
		return l.status(), nil
	})
	handleLeaderCommand(w, mux, "propose", strict, func(ctx context.Context, l *leadership, _ string, q proposeRequest) (proposeResponse, error) {
		return l.propose(ctx, q)
	})
	handleLeaderCommand(w, mux, "confirm", strict, func(ctx context.Context, l *leadership, _ string, q Check) (struct{}, error) {
		return struct{}{}, l.check(ctx, q)
	})
	handleLeaderCall(w, mux, "join", strict, func(_ context.Context, l *leadership, member string, q joinRequest) (struct{}, error) {
		return struct{}{}, l.join(member, q)
	})
	handleLeaderCommand(w, mux, "leave", strict, func(_ context.Context, l *leadership, member string, q leaveRequest) (struct{}, error) {
		return struct{}{}, l.leave(member, q)
	})
	handleLeaderCommand(w, mux, "add", strict, func(ctx context.Context, l *leadership, _ string, q Member) (struct{}, error) {
		return struct{}{}, l.add(ctx, q)
	})
	handleLeaderCommand(w, mux, "admit", strict, func(ctx context.Context, l *leadership, _ string, q Member) (struct{}, error) {
		return struct{}{}, l.admit(ctx, q)
	})
	handleLeaderCommand(w, mux, "remove", strict, func(ctx context.Context, l *leadership, _ string, q Member) (struct{}, error) {
		return struct{}{}, l.remove(ctx, q.Name)
	})
	return mux
}

// These values select whether a request may contain unknown JSON fields (lenient) or not (strict).
const (
	lenient = false
	strict  = true
)

// handleCall registers do as the handler of a call. do receives the name of the calling member.
func handleCall[Q, A any](mux *http.ServeMux, verb string, strict bool, do func(ctx context.Context, member string, q Q) (A, error)) {
	mux.HandleFunc("POST /"+verb, func(rw http.ResponseWriter, r *http.Request) {
		var q Q
		err := readBody(http.MaxBytesReader(rw, r.Body, maxRequest), strict, &q)
		if err != nil {
			respond(rw, http.StatusBadRequest, newCallError(fmt.Errorf("call %s: %w", verb, err)))
			return
		}
		peer, _ := r.Context().Value(peerKey{}).(string)
		answer, err := do(r.Context(), peer, q)
		if err != nil {
			respond(rw, http.StatusConflict, newCallError(err))
			return
		}
		respond(rw, http.StatusOK, answer)
	})
}

// handleLeaderCall registers a call that only the leader handles. Other members return ErrNotLeader.
func handleLeaderCall[Q, A any](w *Watchdog, mux *http.ServeMux, verb string, strict bool, do func(context.Context, *leadership, string, Q) (A, error)) {
	handleCall(mux, verb, strict, func(ctx context.Context, member string, q Q) (A, error) {
		l := w.leader.Load()
		if l == nil {
			var none A
			return none, ErrNotLeader
		}
		return do(ctx, l, member, q)
	})
}

// handleLeaderCommand is like handleLeaderCall, but also requires the caller to be a current member.
func handleLeaderCommand[Q, A any](w *Watchdog, mux *http.ServeMux, verb string, strict bool, do func(context.Context, *leadership, string, Q) (A, error)) {
	handleLeaderCall(w, mux, verb, strict, func(ctx context.Context, l *leadership, member string, q Q) (A, error) {
		if err := l.n.requireMember(member, verb); err != nil {
			var none A
			return none, err
		}
		return do(ctx, l, member, q)
	})
}

// requireMember returns ErrNotMember unless the member is in the Raft configuration. TLS authentication is
// not enough, because a removed member still knows the secret.
func (n *node) requireMember(member, verb string) error {
	if n != nil && slices.ContainsFunc(n.servers(), func(s raft.Server) bool { return nameOf(s.ID) == member }) {
		return nil
	}
	return fmt.Errorf("%s may not call %s: %w", member, verb, ErrNotMember)
}

func readBody(from io.Reader, strict bool, into any) error {
	d := json.NewDecoder(from)
	if strict {
		d.DisallowUnknownFields()
	}
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("read request: %w", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("read request: unexpected data after the JSON value")
	}
	return nil
}

func respond(rw http.ResponseWriter, status int, body any) {
	var b bytes.Buffer
	if err := json.NewEncoder(&b).Encode(body); err != nil {
		status = http.StatusInternalServerError
		b.Reset()
		fmt.Fprintf(&b, `{"error": %q}`, "encode response: "+err.Error())
	}
	rw.Header().Set("Content-Type", "application/json")
	rw.WriteHeader(status)
	rw.Write(b.Bytes()) // a write error is ignored; the calling member detects a truncated response
}
