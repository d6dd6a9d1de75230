package hook

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/run"
)

// call makes one attempt to pass an encoded Event to the hook.
func (c *Config) call(ctx context.Context, event []byte) error {
	if len(c.Command) > 0 {
		return run.Command{
			Args: c.Command, Input: event, Timeout: c.Timeout, Keep: run.Capabilities, DiscardStdout: true, EndWithParent: true,
		}.Run(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	err := c.post(ctx, event)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("no result within %v", c.Timeout)
	}
	return err
}

// post sends the event to the webhook. It reads the secret files each time, so that they can be rotated.
func (c *Config) post(ctx context.Context, event []byte) error {
	address, err := c.Address()
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(event))
	if err != nil {
		return withoutURL(err)
	}
	if request.Header, err = c.Headers(); err != nil {
		return err
	}
	if request.Header.Get("Content-Type") == "" {
		request.Header.Set("Content-Type", "application/json")
	}
	request.Host, request.Close = request.Header.Get("Host"), true
	// A redirect would pass the event and the headers to a server that the operator has not named.
	client := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Do(request)
	if err != nil {
		return withoutURL(err)
	}
	defer response.Body.Close()
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the server responded with status %d", response.StatusCode)
	}
	return nil
}

// withoutURL replaces an error of the HTTP client with a fixed text. The original can quote the URL, its host or
// the server's response, any of which may contain a secret.
func withoutURL(err error) error {
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return errors.New("the host name cannot be resolved")
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return errors.New("the server's certificate is not trusted, has expired or names another host")
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	return errors.New("the server sent no valid HTTP response")
}

// watchingCertificate returns a context in which a delivery records the certificate of the named webhook. A failed
// verification is not recorded, because it is the error of the delivery.
func (d *Dispatcher) watchingCertificate(ctx context.Context, name string) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{TLSHandshakeDone: func(s tls.ConnectionState, err error) {
		if err == nil {
			d.certificates.Note(name, s.VerifiedChains, nil)
		}
	}})
}

// Certificates returns the certificates of webhooks that were about to expire at the last delivery.
func (d *Dispatcher) Certificates() []certfile.Fault { return d.certificates.Faults() }
