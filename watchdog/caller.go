package watchdog

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// These are the size limits for the bodies of calls between members, in bytes. The largest body is the list
// of all members' reports.
const (
	maxRequest  = 1 << 20
	maxResponse = 8 << 20
)

// repeatableCalls lists the calls that do no harm if they arrive twice. They are sent again on another link if
// their link fails.
var repeatableCalls = []string{"lease", "nonce", "confirm", "probe", "hello", "hears", "reports", "status"}

// caller is the HTTP client for calls to other members. It reuses its connections, and has separate ones for
// the repeatable calls.
type caller struct {
	repeatable, unrepeatable *http.Client
	lastTakeover             func() string // returns the value of takeoverHeader
}

type dialFunc func(ctx context.Context, member, hostport, protocol string) (net.Conn, error)

// newCallClient returns an HTTP client that connects with dial. The host part of each URL is a hex-encoded Raft
// server address, because such an address may contain characters that are invalid in a host name.
func newCallClient(dial dialFunc) *http.Client {
	t := &http.Transport{
		DialTLSContext: func(ctx context.Context, _, host string) (net.Conn, error) {
			id, hostport, err := fromHost(host)
			if err != nil {
				return nil, err
			}
			// net/http lets a dial outlive its request, so dials to a frozen member would pile up.
			ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
			defer cancel()
			return dial(ctx, nameOf(id), hostport, protocolCall)
		},
		MaxIdleConnsPerHost:    4,
		IdleConnTimeout:        time.Minute,
		MaxResponseHeaderBytes: 16 << 10,
		DisableCompression:     true,
	}
	return &http.Client{Transport: t}
}

func toHost(a raft.ServerAddress) string { return fmt.Sprintf("%x", string(a)) }

func fromHost(hostport string) (id, target string, err error) {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		return "", "", err
	}
	var a []byte
	if _, err := fmt.Sscanf(host, "%x", &a); err != nil {
		return "", "", fmt.Errorf("host %q: %w", host, err)
	}
	id, target = splitAddress(raft.ServerAddress(a))
	return id, target, nil
}

func (c *caller) close() {
	c.repeatable.CloseIdleConnections()
	c.unrepeatable.CloseIdleConnections()
}

// call sends a request with the body in to the member at the given Raft address, and decodes the response
// into out. If that member fails with one of the sentinel errors in codedErrors, the returned error wraps the
// same sentinel.
func (c *caller) call(ctx context.Context, to raft.ServerAddress, verb string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return fmt.Errorf("encode %s: %w", verb, err)
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+toHost(to)+"/"+verb, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("call %s: %w", verb, err)
	}
	r.Header.Set(takeoverHeader, c.lastTakeover())
	client := c.unrepeatable
	if slices.Contains(repeatableCalls, verb) {
		// With this key, net/http repeats a request whose connection is lost. An empty value is not sent.
		client, r.Header["Idempotency-Key"] = c.repeatable, nil
	}
	answer, err := client.Do(r)
	if err != nil {
		// Unwrap the *url.Error, whose message would show the unreadable hex-encoded host.
		if cause := errors.Unwrap(err); cause != nil {
			err = cause
		}
		return fmt.Errorf("call %s on %s: %w", verb, nameOf(to), err)
	}
	defer answer.Body.Close()
	data, err := io.ReadAll(io.LimitReader(answer.Body, maxResponse+1))
	switch {
	case err != nil:
		return fmt.Errorf("call %s on %s: %w", verb, nameOf(to), err)
	case len(data) > maxResponse:
		return fmt.Errorf("call %s on %s: response exceeds %d bytes", verb, nameOf(to), maxResponse)
	case answer.StatusCode != http.StatusOK:
		e := callError{status: answer.StatusCode}
		if json.Unmarshal(data, &e) != nil || e.Text == "" {
			e.Text = answer.Status
		}
		return fmt.Errorf("%s: %w", nameOf(to), &e)
	}
	if err := json.Unmarshal(data, out); err != nil {
		return fmt.Errorf("call %s on %s: %w", verb, nameOf(to), err)
	}
	return nil
}

// callError is the JSON form of an error in a call between members.
type callError struct {
	Text string `json:"error"`
	Code string `json:"code,omitempty"` // key in codedErrors, or empty

	status int // HTTP status of the response
}

// Error implements error.
func (e *callError) Error() string { return e.Text }

// Unwrap returns the sentinel error for e.Code, or nil.
func (e *callError) Unwrap() error { return codedErrors[e.Code] }

// codedErrors maps wire codes to the sentinel errors that callers test for with errors.Is.
var codedErrors = map[string]error{
	"epoch":      cluster.ErrEpoch,
	"unknown":    cluster.ErrUnknown,
	"no_leader":  ErrNoLeader,
	"not_leader": ErrNotLeader,
	"not_member": ErrNotMember,
	"claimed":    cluster.ErrClaimed,
	"expired":    cluster.ErrExpired,
	"name_taken": invite.ErrNameTaken,
	"not_empty":  errNotEmpty,
}

func newCallError(err error) *callError {
	e := &callError{Text: err.Error()}
	for code, is := range codedErrors {
		if errors.Is(err, is) {
			e.Code = code
		}
	}
	return e
}
