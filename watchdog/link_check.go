package watchdog

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// pingRequest is the request that checks a link. net/http responds to it without calling a handler, so it
// depends neither on the member's disk nor on its release.
const pingRequest = "OPTIONS * HTTP/1.1\r\nHost: member\r\n\r\n"

// Links returns the state of this member's link to each address of the other configured members.
func (w *Watchdog) Links() []cluster.MemberLink {
	own := w.config().member(w.deps.Name)
	if own == nil {
		return nil
	}
	return w.links.status(len(own.Addresses()))
}

// checkLinks checks all links until ctx ends.
func (w *Watchdog) checkLinks(ctx context.Context) {
	epoch := time.Now()
	w.links.run(ctx, func(ctx context.Context, k *link) {
		var path sync.WaitGroup
		defer path.Wait()
		path.Go(func() { w.checkPath(ctx, k) })
		for ctx.Err() == nil {
			if err := w.pingUntilFailure(ctx, k, epoch); ctx.Err() == nil && w.links.failed(k, err) {
				w.Nudge()
			}
			sleep.For(ctx, min(w.timers.Heartbeat(), linkTimeout/2))
		}
	})
}

// pingUntilFailure opens a connection on the link and sends pings on it until one fails. The pings of all
// links begin at multiples of their interval after epoch, which makes them comparable.
func (w *Watchdog) pingUntilFailure(ctx context.Context, k *link, epoch time.Time) error {
	timeout := max(linkTimeout, w.timers.Heartbeat())
	w.links.begin(k)
	dialing, cancel := context.WithTimeout(ctx, 2*timeout)
	c, err := w.connect(dialing, k.member, k.address, protocolCall, nil)
	cancel()
	if err != nil {
		return err
	}
	defer abortConn(c.NetConn())
	defer context.AfterFunc(ctx, func() { abortConn(c.NetConn()) })()
	responses := bufio.NewReader(c)
	for ctx.Err() == nil {
		began := w.links.begin(k)
		if err := c.SetDeadline(began.Add(timeout)); err != nil {
			return err
		}
		if _, err := io.WriteString(c, pingRequest); err != nil {
			return err
		}
		r, err := http.ReadResponse(responses, nil)
		if err != nil {
			return err
		}
		r.Body.Close()
		w.links.answered(k, began)
		interval := w.links.interval(k.member)
		// Read until the next ping, in order to see at once if the member's host closes the connection.
		if err := c.SetDeadline(time.Now().Add(interval - time.Since(epoch)%interval)); err != nil {
			return err
		}
		if _, err := responses.Peek(1); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
	return ctx.Err()
}

const faultSilent = "no response"

// linkFault describes why a check has failed. The result is shown on the unauthenticated status port, so it
// never contains an error message.
func linkFault(err error) string {
	_, other := errors.AsType[*wrongMemberError](err)
	_, unknownHost := errors.AsType[*net.DNSError](err)
	_, foreign := errors.AsType[tls.RecordHeaderError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case other:
		return "another member responds"
	case foreign, untrusted:
		return "the peer does not have the members' secret"
	case unknownHost:
		return "the host name is not resolved"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused"
	case exhaustion.NoPorts(err):
		return exhaustion.PortsText
	case exhaustion.Caused(err):
		return exhaustion.DescriptorsText
	}
	return faultSilent
}
