package patroni

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

const (
	maxResponse = 1 << 20 // bytes
	maxMembers  = 100
	// maxName limits the names of members, hosts and clusters, and maxURL the advertised URLs. Both are repeated
	// in the reports to the watchdog's leader, whose size is limited.
	maxName = 255
	maxURL  = 1024
)

// Client sends requests to Patroni's REST API. It is safe for concurrent use.
type Client struct {
	// Names has the last known addresses of Patroni's host names. It may be nil, and is set before the first request.
	Names *hostnames.Cache

	cfg       Config
	seeds     []string // cfg.URLs without their suffixes
	password  string
	transport certfile.Current[http.RoundTripper] // replaced when a certificate file changes
	load      func() (http.RoundTripper, error)
	// certificates has the certificates that are about to expire, by URL. explain covers a failed verification.
	certificates certfile.Watch
}

// NewClient returns a Client for a valid Config. password is the content of Config.PasswordFile.
func NewClient(cfg Config, password string) (*Client, error) {
	c := &Client{cfg: cfg, password: password}
	c.load = c.newTransport
	for _, text := range cfg.URLs {
		base, err := baseURL(text)
		if err != nil {
			return nil, fmt.Errorf("failover.patroni.urls: %w", err)
		}
		c.seeds = append(c.seeds, base)
	}
	if _, err := c.transport.Get(c.load, cfg.CAFile, cfg.CertFile, cfg.KeyFile); err != nil {
		return nil, err
	}
	return c, nil
}

// newTransport loads the certificate files. The transport uses no HTTP proxy. It keeps no connections,
// because Patroni closes each one after its response.
func (c *Client) newTransport() (_ http.RoundTripper, err error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.cfg.CAFile != "" {
		if config.RootCAs, err = certfile.LoadPool(c.cfg.CAFile); err != nil {
			return nil, fmt.Errorf("load failover.patroni.ca_file: %w", err)
		}
	}
	if c.cfg.CertFile != "" {
		pair, err := certfile.LoadKeyPair(c.cfg.CertFile, c.cfg.KeyFile)
		if err != nil {
			return nil, fmt.Errorf("load failover.patroni.cert_file: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	// The transport finishes a dial even after its request has timed out, so the dial needs its own limits.
	return &http.Transport{
		DialContext:     c.dial,
		TLSClientConfig: config, TLSHandshakeTimeout: maxRequestTimeout, DisableKeepAlives: true,
	}, nil
}

func (c *Client) dial(ctx context.Context, _, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, maxRequestTimeout)
	defer cancel()
	return c.Names.Dial(ctx, address, hostnames.Server, new(net.Dialer).DialContext)
}

// get decodes the JSON response to a request, and returns its HTTP status. Any status other than 200 and
// those in also is an error. get follows no redirect, because the response would describe another member.
func (c *Client) get(ctx context.Context, timeout time.Duration, base, path string, into any, also ...int) (int, error) {
	if !isHTTPS(base) && c.cfg.RequiresTLS() {
		return 0, fmt.Errorf("%s does not use TLS, although failover.patroni.urls do", base)
	}
	transport, err := c.transport.Get(c.load, c.cfg.CAFile, c.cfg.CertFile, c.cfg.KeyFile)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, base+path, nil)
	if err != nil {
		return 0, err
	}
	if c.cfg.User != "" {
		request.SetBasicAuth(c.cfg.User, c.password)
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return 0, explain(base, err)
	}
	defer response.Body.Close()
	if response.TLS != nil {
		c.certificates.Note(base, response.TLS.VerifiedChains, nil)
	}
	switch code := response.StatusCode; {
	case code == http.StatusUnauthorized || code == http.StatusForbidden:
		return 0, fmt.Errorf("%s refuses pgproxy with HTTP status %d; check user, password_file and cert_file in failover.patroni", base, code)
	case code != http.StatusOK && !slices.Contains(also, code):
		return 0, fmt.Errorf("%s responds to GET %s with HTTP status %d", base, path, code)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponse))
	if err != nil {
		return 0, explain(base, err)
	}
	if json.Unmarshal(body, into) != nil {
		return 0, notPatroni(base, path)
	}
	return response.StatusCode, nil
}

func notPatroni(base, path string) error {
	return fmt.Errorf("%s does not respond to GET %s as Patroni does", base, path)
}

var errNoResponse = errors.New("no response in time")

// explain rewrites a network error for an operator. The text omits the local port, so that it stays the same
// while the cause does.
func explain(base string, err error) error {
	op, _ := errors.AsType[*net.OpError](err)
	verification, _ := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%s is unreachable: %w", base, syscall.ECONNREFUSED)
	case exhaustion.NoPorts(err):
		return fmt.Errorf("%s is unreachable: %s", base, exhaustion.PortsText)
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%s is unreachable: %w", base, errNoResponse)
	case verification != nil:
		return fmt.Errorf("%s has a certificate that pgproxy does not accept (failover.patroni.ca_file): %s", base, cleantext.Message(verification.Err.Error()))
	case op != nil && op.Op == "remote error":
		return fmt.Errorf("%s refuses pgproxy (%w); check failover.patroni.cert_file", base, op.Err)
	case errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		if isHTTPS(base) {
			return fmt.Errorf("%s closes the connection; it may require a client certificate (failover.patroni.cert_file)", base)
		}
		return fmt.Errorf("%s closes the connection; it may require https://", base)
	case op != nil:
		err = op.Err
	}
	return fmt.Errorf("%s is unreachable: %s", base, cleantext.Message(err.Error()))
}

// status is a member's response to GET /primary.
type status struct {
	Leader bool   `json:"-"` // the HTTP status was 200, so the member holds the leader key
	State  string `json:"state"`
	Role   string `json:"role"`
	Paused bool   `json:"pause"`
	// LastSeen is when the member last read Patroni's store, in seconds on the member's clock.
	LastSeen int64 `json:"dcs_last_seen"`
	// Failsafe is true if the leader continues without the store, because all members agree.
	Failsafe bool `json:"failsafe_mode_is_active"`
	// Unlocked is true if the cluster has no leader, or if the member's last attempt to read the store has failed.
	Unlocked bool `json:"cluster_unlocked"`
	// Patroni.Scope is the name of the Patroni cluster.
	Patroni     struct{ Scope, Name, Version string } `json:"patroni"`
	Tags        tags                                  `json:"tags"`
	Replication []walSender                           `json:"replication"`
}

type tags struct{ NoLoadBalance any }

// walSender is a row of pg_stat_replication. A standby's application_name is the name of its member.
type walSender struct {
	Name  string `json:"application_name"`
	State string `json:"state"`
}

// changesList reports whether s suggests that the list of members has changed since the same member responded with
// before: another standby streams from the member, or the member's tag noloadbalance has changed.
func (s status) changesList(before status) bool {
	return truthy(s.Tags.NoLoadBalance) != truthy(before.Tags.NoLoadBalance) ||
		slices.ContainsFunc(s.Replication, func(w walSender) bool { return w.State == "streaming" && !slices.Contains(before.Replication, w) })
}

// runsPrimary reports whether the member's server is a primary, with or without the leader key. Patroni 4
// has renamed the role.
func (s status) runsPrimary() bool { return s.Role == "primary" || s.Role == "master" }

// leadsStandbys reports whether the member leads a standby cluster, which replicates from a primary elsewhere.
func (s status) leadsStandbys() bool { return s.Role == "standby_leader" }

func (c *Client) status(ctx context.Context, timeout time.Duration, base string) (s status, err error) {
	code, err := c.get(ctx, timeout, base, "/primary", &s, http.StatusServiceUnavailable)
	if err == nil && (s.State == "" && s.Role == "" || len(s.Patroni.Scope) > maxName) {
		err = notPatroni(base, "/primary")
	}
	s.Leader = code == http.StatusOK
	return s, err
}

// member is an entry of Patroni's list of members.
type member struct {
	cluster.PatroniMember
	URL    string `json:"url"`
	Leader bool   `json:"leader,omitempty"`
	// Gone is true if Patroni no longer lists the member, as happens when its Patroni has stopped for ttl.
	Gone bool `json:"gone,omitempty"`
}

// notInName matches the characters that Patroni allows in a member's name, but pgproxy does not.
var notInName = regexp.MustCompile(`[^A-Za-z0-9._-]`)

// members returns the members that have an address, and whether the cluster is paused. Each call makes
// Patroni read its store.
func (c *Client) members(ctx context.Context, timeout time.Duration, base string) (all []member, paused bool, err error) {
	var list struct {
		Members []struct {
			Name, Role, Host string
			Port             uint16
			URL              string `json:"api_url"`
			Tags             tags
		}
		Pause bool
	}
	if _, err := c.get(ctx, timeout, base, "/cluster", &list); err != nil {
		return nil, false, err
	}
	if len(list.Members) > maxMembers {
		return nil, false, fmt.Errorf("%s lists more than %d members", base, maxMembers)
	}
	for _, m := range list.Members {
		if len(m.Name) > maxName || len(m.Host) > maxName || len(m.URL) > maxURL {
			continue
		}
		name := notInName.ReplaceAllString(m.Name, "_")
		api, err := baseURL(m.URL)
		if m.Port == 0 {
			m.Port = 5432
		}
		address := net.JoinHostPort(m.Host, strconv.Itoa(int(m.Port)))
		if u, _ := url.Parse("//" + address); err != nil || name == "" || m.Host == "" || u == nil || u.Host != address ||
			slices.ContainsFunc(all, func(other member) bool { return other.Name == name }) {
			continue
		}
		all = append(all, member{
			PatroniMember: cluster.PatroniMember{Name: name, Address: address, NoLoadBalance: truthy(m.Tags.NoLoadBalance)},
			URL:           api, Leader: m.Role == "leader",
		})
	}
	if len(all) == 0 {
		return nil, false, fmt.Errorf("%s lists no member with a valid name and connect_address", base)
	}
	return all, list.Pause, nil
}

// truthy interprets the value of a tag as Python does, and thus as Patroni does.
func truthy(value any) bool { return value != nil && value != false && value != "" && value != 0.0 }

// timers returns the timers from Patroni's dynamic configuration. Patroni reads its store for that only if its
// last attempt has failed.
func (c *Client) timers(ctx context.Context, timeout time.Duration, base string) (timers, error) {
	// These are Patroni's defaults. json.Number also accepts a number in quotes, as Patroni does.
	config := struct {
		TTL          json.Number `json:"ttl"`
		LoopWait     json.Number `json:"loop_wait"`
		RetryTimeout json.Number `json:"retry_timeout"`
	}{"30", "10", "10"}
	if _, err := c.get(ctx, timeout, base, "/config", &config); err != nil {
		return timers{}, err
	}
	var t timers
	for to, text := range map[*time.Duration]json.Number{&t.TTL: config.TTL, &t.LoopWait: config.LoopWait, &t.RetryTimeout: config.RetryTimeout} {
		seconds, err := text.Float64()
		if err != nil || seconds < 0 || seconds > 1e6 {
			return timers{}, notPatroni(base, "/config")
		}
		*to = time.Duration(seconds) * time.Second
	}
	return t, nil
}
