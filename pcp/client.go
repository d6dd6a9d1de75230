package pcp

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"
)

// These constants limit the time and size of a response. A working server stays below them.
const (
	responseTimeout    = 30 * time.Second
	streamSilenceLimit = 3 * keepAliveInterval // longest wait for the next line of a stream
	maxResponse        = 64 << 20
)

// ErrInterrupted is returned if the connection ends before the result of a request arrives. An operation that
// has already started continues in the cluster.
var ErrInterrupted = errors.New("the connection to pgproxy was lost")

// Client calls the operator API of one member. It is safe for concurrent use. If the member has lost its
// majority, a query that does not stream returns the member's possibly stale data together with a *CutOff
// error.
type Client struct {
	http   *http.Client
	base   string
	prefix string // part of the path that selects a cluster
	server string // socket path, address or member name to show in error messages
	token  string
	public bool // see Target.Public

	ifNeeded bool
	onEffect *func(Effect) // may be nil; the pointer keeps Client comparable
}

// IfNeeded returns a client whose commands succeed and change nothing if the cluster is already in the requested state.
// That concerns Attach, Detach, MoveAddress, the promotions, the rebuilds, and the removal of shared keys. It shares the connections of c.
func (c *Client) IfNeeded() *Client {
	one := *c
	one.ifNeeded = true
	return &one
}

// OnEffect returns a client that passes the effect of each successful command to fn. It shares the connections of c.
func (c *Client) OnEffect(fn func(Effect)) *Client {
	one := *c
	one.onEffect = &fn
	return &one
}

// done returns the message of a successful command.
func (c *Client) done(l responseLine) string {
	if c.onEffect != nil {
		(*c.onEffect)(l.Effect)
	}
	return l.Done
}

// Nodes returns the backends.
func (c *Client) Nodes(ctx context.Context) (nodes []Node, err error) {
	return nodes, c.get(ctx, "nodes", &nodes)
}

// WatchNodes calls fn with the current backends, and again whenever they change. It returns when ctx is
// canceled, fn fails, the server stops or the connection is lost.
func (c *Client) WatchNodes(ctx context.Context, fn func([]Node) error) error {
	_, err := stream(ctx, c, http.MethodGet, "nodes?watch=1", nil, fn)
	return err
}

// Watchdog returns the members, the leader and the current problems of the cluster.
func (c *Client) Watchdog(ctx context.Context) (w Watchdog, err error) {
	return w, c.get(ctx, "watchdog", &w)
}

// Health returns the health check results and the agent's report for each backend.
func (c *Client) Health(ctx context.Context) (all []Health, err error) {
	return all, c.get(ctx, "health", &all)
}

// Attach puts a detached backend back into service. It returns a message that describes the result.
func (c *Client) Attach(ctx context.Context, node string) (string, error) {
	return c.command(ctx, "attach", nodeRequest{Node: node, IfNeeded: c.ifNeeded})
}

// Adopt makes a running primary the source of the cluster's data even though its system identifier differs,
// for example after a major upgrade. All other servers are rebuilt from it.
func (c *Client) Adopt(ctx context.Context, node string) (string, error) {
	return c.command(ctx, "adopt", nodeRequest{Node: node})
}

// Detach takes a standby, or a primary that is down, out of service. expected is how long the backend is
// planned to stay detached, or 0 if unspecified.
func (c *Client) Detach(ctx context.Context, node string, expected time.Duration) (string, error) {
	return c.command(ctx, "detach", nodeRequest{Node: node, For: expected.Seconds(), IfNeeded: c.ifNeeded})
}

// Recover rebuilds a backend from a new base backup, passes progress to fn, and waits for the result. A
// rebuild that has started continues even if ctx is canceled or the connection is lost.
func (c *Client) Recover(ctx context.Context, node string, inPlace bool, fn func(Progress) error) (string, error) {
	return c.Rebuild(ctx, node, RebuildOptions{InPlace: inPlace}, fn)
}

// RebuildOptions holds the options of Client.Rebuild.
type RebuildOptions struct {
	InPlace     bool // delete the old data first
	FromPrimary bool // use pg_basebackup even if the host has agent.rebuild_command
	DryRun      bool // stop after the checks
}

// Rebuild is like Recover, with further options.
func (c *Client) Rebuild(ctx context.Context, node string, o RebuildOptions, fn func(Progress) error) (string, error) {
	q := nodeRequest{Node: node, InPlace: o.InPlace, FromPrimary: o.FromPrimary, DryRun: o.DryRun, IfNeeded: c.ifNeeded}
	return stream(ctx, c, http.MethodPost, "recover", q, fn)
}

// Promote performs a switchover to node and passes its events to fn. Afterward it waits up to a minute for
// the other servers to stream from the new primary. If wait is positive, it first waits for transactions that
// have run for a second or more, and fails if some remain after that time. A switchover that has started
// continues even if ctx is canceled or the connection is lost.
func (c *Client) Promote(ctx context.Context, node string, wait time.Duration, fn func(Event) error) (string, error) {
	return c.Switchover(ctx, node, SwitchoverOptions{Wait: wait}, fn)
}

// SwitchoverOptions holds the options of Client.Switchover.
type SwitchoverOptions struct {
	Wait      time.Duration // see Client.Promote
	LoseSlots bool          // do not wait for ready copies of the logical slots, and never refuse without them
	// LoseUnlogged proceeds although unlogged tables have rows, which the switchover discards.
	LoseUnlogged bool
	// AcceptPause allows an expected pause of writes that exceeds both hold.timeout and 30 s.
	AcceptPause bool
	// AcceptDefects proceeds although a server could not follow the new primary or start again.
	AcceptDefects bool
	// AcceptLoss replaces a lost primary, as Client.AcceptLoss does. Together with HostOff it is Client.Downgrade.
	AcceptLoss, HostOff bool
	DryRun              bool // stop after the checks and the estimate of the pause, without waiting for transactions
}

// Switchover is like Promote, with further options.
func (c *Client) Switchover(ctx context.Context, node string, o SwitchoverOptions, fn func(Event) error) (string, error) {
	return stream(ctx, c, http.MethodPost, "promote", nodeRequest{
		Node: node, Wait: o.Wait.Seconds(), LoseSlots: o.LoseSlots, AcceptPause: o.AcceptPause, AcceptLoss: o.AcceptLoss, HostOff: o.HostOff,
		LoseUnlogged: o.LoseUnlogged, AcceptDefects: o.AcceptDefects, DryRun: o.DryRun, IfNeeded: c.ifNeeded,
	}, fn)
}

// AcceptLoss promotes a standby after the primary was lost, even though the standby may be missing
// acknowledged commits.
func (c *Client) AcceptLoss(ctx context.Context, node string, fn func(Event) error) (string, error) {
	return c.Switchover(ctx, node, SwitchoverOptions{AcceptLoss: true}, fn)
}

// SetFailover enables or disables automatic failover.
func (c *Client) SetFailover(ctx context.Context, on bool) (string, error) {
	return c.command(ctx, "failover", failoverRequest{On: &on})
}

// AddMember adds a voting member to the cluster.
func (c *Client) AddMember(ctx context.Context, name, address string, witness bool) (string, error) {
	return c.command(ctx, "watchdog/add", memberRequest{Name: name, Address: address, Witness: witness})
}

// RemoveMember removes a member from the cluster.
func (c *Client) RemoveMember(ctx context.Context, name string) (string, error) {
	return c.command(ctx, "watchdog/remove", memberRequest{Name: name})
}

// MoveAddress assigns a virtual IP to a member.
func (c *Client) MoveAddress(ctx context.Context, address, member string) (string, error) {
	return c.command(ctx, "vip/move", addressRequest{Address: address, Member: member, IfNeeded: c.ifNeeded})
}

// Stop gracefully stops the member that the client is connected to.
func (c *Client) Stop(ctx context.Context) (string, error) {
	return c.command(ctx, "stop", struct{}{})
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

func (c *Client) get(ctx context.Context, what string, into any) error {
	_, err := c.fetch(ctx, http.MethodGet, what, nil, into)
	return err
}

func (c *Client) command(ctx context.Context, verb string, payload any) (string, error) {
	var l responseLine
	if _, err := c.fetch(ctx, http.MethodPost, verb, payload, &l); err != nil {
		return "", err
	}
	return c.done(l), nil
}

// fetch sends a request, decodes its single JSON response, and returns the response header. If the member has
// lost its majority, fetch decodes the response and also returns a *CutOff error.
func (c *Client) fetch(ctx context.Context, method, path string, payload, into any) (http.Header, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, responseTimeout, fmt.Errorf("no response from %s within %v", c.server, responseTimeout))
	defer cancel()
	res, err := c.send(ctx, method, path, payload)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	data, err := io.ReadAll(io.LimitReader(res.Body, maxResponse))
	if err != nil {
		return nil, c.explainError(ctx, err)
	}
	if err := json.Unmarshal(data, into); err != nil {
		return nil, fmt.Errorf("invalid response from %s: %w", c.server, err)
	}
	if cut := parseCutOff(res.Header); cut != nil {
		return res.Header, cut
	}
	return res.Header, nil
}

// send sends a request and returns the response if its status is 200. It converts any other status to an
// error.
func (c *Client) send(ctx context.Context, method, path string, payload any) (*http.Response, error) {
	var body io.Reader
	if payload != nil {
		data, err := json.Marshal(payload)
		if err != nil {
			return nil, fmt.Errorf("encode request: %w", err)
		}
		body = bytes.NewReader(data)
	}
	if c.public {
		path = publicPrefix + path
	}
	req, err := http.NewRequestWithContext(ctx, method, c.base+"/v1/"+c.prefix+path, body)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}
	if person := os.Getenv("SUDO_USER"); person != "" {
		req.Header.Set(operatorHeader, person)
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	res, err := c.http.Do(req)
	if err != nil {
		return nil, c.explainError(ctx, err)
	}
	if res.StatusCode == http.StatusOK {
		return res, nil
	}
	defer res.Body.Close()
	var l responseLine
	data, err := io.ReadAll(io.LimitReader(res.Body, maxBody))
	if err != nil || json.Unmarshal(data, &l) != nil || l.Error == "" {
		return nil, fmt.Errorf("%s returned HTTP status %s", c.server, res.Status)
	}
	if res.StatusCode == http.StatusNotFound {
		return nil, fmt.Errorf("%w that does not support the request %s /v1/%s; upgrade and restart pgproxy on its host", errEarlierRelease, method, path)
	}
	if field, ok := strings.CutPrefix(l.Error, unknownField); ok {
		return nil, fmt.Errorf("%w that does not support the option %s; nothing was changed", errEarlierRelease, oneLine(field))
	}
	return nil, errors.New(oneLine(l.Error))
}

// errEarlierRelease means that the member does not know a route or a field of a request.
var errEarlierRelease = errors.New("this member runs an earlier release")

// unknownField begins the error with which a member rejects a field of a later release. The quoted name follows.
const unknownField = "the request is malformed: json: unknown field "

// stream sends a request, calls fn for each item of the streamed response, and returns the final message.
func stream[T any](ctx context.Context, c *Client, method, path string, body any, fn func(T) error) (string, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := time.AfterFunc(responseTimeout, func() { cancel(fmt.Errorf("%s stopped responding: %w", c.server, ErrInterrupted)) })
	defer silent.Stop()
	res, err := c.send(ctx, method, path, body)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	lines := bufio.NewReader(res.Body)
	for {
		silent.Reset(streamSilenceLimit)
		data, err := readLine(lines)
		if err != nil {
			if ctx.Err() != nil {
				return "", context.Cause(ctx)
			}
			return "", ErrInterrupted
		}
		var l responseLine
		if err := json.Unmarshal(data, &l); err != nil {
			return "", fmt.Errorf("invalid response from %s: %w", c.server, err)
		}
		switch {
		case l.Error != "":
			return "", errors.New(oneLine(l.Error))
		case l.Done != "":
			return c.done(l), nil
		case l.Item != nil:
			var item T
			if err := json.Unmarshal(l.Item, &item); err != nil {
				return "", fmt.Errorf("invalid response from %s: %w", c.server, err)
			}
			if err := fn(item); err != nil {
				return "", err
			}
		}
	}
}

// readLine reads one line. It fails if the line grows beyond maxResponse bytes.
func readLine(r *bufio.Reader) ([]byte, error) {
	var all []byte
	for {
		part, err := r.ReadSlice('\n')
		all = append(all, part...)
		switch {
		case err == nil:
			return all, nil
		case !errors.Is(err, bufio.ErrBufferFull):
			return nil, err
		case len(all) > maxResponse:
			return nil, errors.New("response line is too long")
		}
	}
}
