package invite

import (
	"context"
	"crypto/hmac"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// DefaultPort is the members' port that an address without a port stands for.
const DefaultPort = "9000"

const (
	connectTimeout = 10 * time.Second
	requestTimeout = connectTimeout + HandleTimeout
)

// CommandLine returns the command with which a host joins through the member at address.
func CommandLine(address string, t Token) string {
	if host, port, err := net.SplitHostPort(address); err == nil && port == DefaultPort {
		address = host
	}
	return "pgproxy join " + shellquote.Word(address) + " --token " + t.Text()
}

// Client sends the requests of a joining host to one member. Every request may be repeated.
type Client struct {
	address string
	token   Token
}

// NewClient returns a client for the member at address, which is a host or host:port. It returns ErrMistyped if
// token is malformed. It opens no connection.
func NewClient(address, token string) (*Client, error) {
	t, err := ParseToken(token)
	if err != nil {
		return nil, err
	}
	if _, _, err := net.SplitHostPort(address); err != nil {
		address = net.JoinHostPort(strings.Trim(address, "[]"), DefaultPort)
	}
	return &Client{address: address, token: t}, nil
}

// Address returns the member's address as host:port.
func (c *Client) Address() string { return c.address }

// Preview describes the cluster without using up the token. It fails if the token or the name would make Claim fail.
func (c *Client) Preview(ctx context.Context, h Host) (*Preview, error) {
	offer, err := c.call(ctx, Request{Operation: OpPreview, Host: h})
	if err != nil {
		return nil, err
	}
	return &offer.Preview, nil
}

// Claim binds the token to h.Name and h.Key, and returns the configuration and the secrets of the cluster.
func (c *Client) Claim(ctx context.Context, h Host) (*Offer, error) {
	offer, err := c.call(ctx, Request{Operation: OpClaim, Host: h})
	if err != nil {
		return nil, err
	}
	if err := offer.checkPaths(); err != nil {
		return nil, err
	}
	return offer, nil
}

// Admit makes a host that has claimed the token a member, in place of a lost member with the same name if there is
// one. The host's pgproxy must be listening at h.Address. Until it is, Admit returns ErrUnavailable.
func (c *Client) Admit(ctx context.Context, h Host) error {
	_, err := c.call(ctx, Request{Operation: OpAdmit, Host: h})
	return err
}

// checkPaths returns an error if a path in the offer is relative or contains "..".
func (o *Offer) checkPaths() error {
	paths := slices.Clone(o.Directories)
	files := slices.Concat([]File{o.Config}, o.Files, o.Withheld)
	if p := o.Postgres; p != nil {
		files, paths = append(files, p.Files...), append(paths, p.Directories...)
	}
	for _, f := range files {
		paths = append(paths, f.Path)
	}
	for _, path := range paths {
		if !filepath.IsAbs(path) || filepath.Clean(path) != path {
			return fmt.Errorf("the member sent the invalid path %q", path)
		}
	}
	return nil
}

func (c *Client) call(ctx context.Context, q Request) (*Offer, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	conn, err := c.connect(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", c.address, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var r response
	if err = json.NewEncoder(conn).Encode(q); err == nil {
		err = readJSON(conn, maxResponse, &r)
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: no response from %s: %w", ErrUnavailable, c.address, err)
	case r.Error != nil:
		return nil, r.Error
	}
	return &r.Offer, nil
}

// connect returns a connection to a member that has proved that it knows the token.
func (c *Client) connect(ctx context.Context) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", c.address)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	// The host has no authority with which to verify the certificate. The proofs authenticate the connection.
	conn := tls.Client(raw, &tls.Config{MinVersion: tls.VersionTLS13, NextProtos: []string{Protocol}, InsecureSkipVerify: true})
	if err = conn.Handshake(); err != nil || conn.ConnectionState().NegotiatedProtocol != Protocol {
		err = errors.New("this is not the watchdog port of a pgproxy member, or the member runs an earlier release")
	} else {
		err = c.authenticate(conn)
	}
	if err != nil {
		raw.Close()
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		return nil, err
	}
	return conn, nil
}

// authenticate verifies the member's proof, and then sends the host's.
func (c *Client) authenticate(conn *tls.Conn) error {
	if _, err := conn.Write(c.token.header[:]); err != nil {
		return err
	}
	got := make([]byte, memberProofs*proofSize)
	if _, err := io.ReadFull(conn, got); err != nil {
		return fmt.Errorf("read the member's proof: %w", err)
	}
	want, err := c.token.proof(conn, roleMember)
	if err != nil {
		return err
	}
	if !hmac.Equal(got[:proofSize], want) && !hmac.Equal(got[proofSize:], want) {
		return ErrUnproven
	}
	own, err := c.token.proof(conn, roleHost)
	if err == nil {
		_, err = conn.Write(own)
	}
	return err
}
