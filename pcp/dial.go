package pcp

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/user"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// connectTimeout is the timeout for connecting, including the TLS handshake.
const connectTimeout = 5 * time.Second

// DefaultSecretFile is the path of the members' secret in the reference configuration.
const DefaultSecretFile = "/etc/pgproxy/secret"

// Target specifies the member that a Client connects to and how it authenticates: either through the local
// Unix socket, or over TCP with SecretFile or TokenFile.
type Target struct {
	Socket string // path of the Unix socket; takes precedence over Host

	Host       string
	Port       int
	SecretFile string // file with the members' secret (watchdog.secret_file)
	TokenFile  string // file with the operator token (pcp.token_file); takes precedence over SecretFile

	// Public limits the client to the queries of a bug report, whose responses then have no text of an error. Members
	// before release 1.6.0 refuse such a client's requests.
	Public bool
}

// NewClient returns a client for t. It does not open a connection.
func NewClient(t Target) (*Client, error) {
	dialer := &net.Dialer{Timeout: connectTimeout}
	transport := &http.Transport{
		DisableCompression:  true,
		MaxIdleConns:        1,
		IdleConnTimeout:     time.Minute,
		TLSHandshakeTimeout: connectTimeout,
	}
	c := &Client{http: &http.Client{Transport: transport}, public: t.Public}
	if t.Socket != "" {
		c.server, c.base = t.Socket, "http://pgproxy"
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", t.Socket)
		}
		return c, nil
	}
	address := net.JoinHostPort(t.Host, strconv.Itoa(t.Port))
	c.server, c.base = address, "https://"+address
	config, err := c.clientTLS(t)
	if err != nil {
		return nil, err
	}
	transport.DialTLSContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&tls.Dialer{NetDialer: dialer, Config: config}).DialContext(ctx, "tcp", address)
	}
	return c, nil
}

// clientTLS returns a TLS configuration that trusts only a server with the same secret or token.
func (c *Client) clientTLS(t Target) (*tls.Config, error) {
	file, protocol := t.SecretFile, Protocol
	if t.TokenFile != "" {
		file, protocol = t.TokenFile, tokenProtocol
	}
	secrets, err := readSecrets(file)
	if err != nil {
		return nil, err
	}
	secret := secrets[0]
	var others [][]byte
	for _, other := range secrets[1:] {
		others = append(others, []byte(other))
	}
	id, err := identity.New([]byte(secret), operatorName(), others...)
	if err != nil {
		return nil, fmt.Errorf("load %s: %w", file, err)
	}
	config := id.ClientTLS(protocol)
	if t.TokenFile != "" {
		c.token = secret
		config.Certificates = nil // the token authenticates the client, so it sends no certificate
	}
	return config, nil
}

// operatorName returns user@host, the name under which events record this client's commands.
func operatorName() string {
	name := "operator"
	if u, err := user.Current(); err == nil && u.Username != "" {
		name = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}
	// RFC 5280 limits a certificate's common name to 64 characters.
	return strings.ToValidUTF8(name[:min(len(name), 64)], "")
}

// readSecrets reads the operator's secret or token file. It does not check the file's permissions.
func readSecrets(path string) ([]string, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read secret file: %w", err)
	}
	defer f.Close()
	return secretfile.ParseKeys(f, path)
}

// explainError converts a connection error to a message that tells the operator the likely cause.
func (c *Client) explainError(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = wrapped.Err
	}
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("connect to %s: %w: is pgproxy running?", c.server, innermost(err))
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("connect to %s: %w: run the command as root or as the user that pgproxy runs as", c.server, innermost(err))
	case errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET):
		return fmt.Errorf("%s: %w", c.server, ErrInterrupted)
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Errorf("cannot verify %s: it is not a pgproxy member, or it uses a different secret or token", c.server)
	}
	// crypto/tls reports a TLS alert from the server as a net.OpError whose Op is "remote error".
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		return fmt.Errorf("%s rejected the secret or token: %w", c.server, alert.Err)
	}
	return fmt.Errorf("send request to %s: %w", c.server, err)
}

// innermost returns the innermost wrapped error, such as "connection refused", so that a message does not
// repeat the address.
func innermost(err error) error {
	for {
		inner := errors.Unwrap(err)
		if inner == nil {
			return err
		}
		err = inner
	}
}
