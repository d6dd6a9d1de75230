package watchdog

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// A link's pings are small and use an open connection, so they pass a firewall that admits no new connection, and a
// switch that drops large frames. The check of the path exchanges large messages on a second connection, and replaces that
// connection as often as link_attempts.go allows.

// padding is a header that fills more than a jumbo frame.
var padding = "Padding: " + strings.Repeat("x", 10<<10) + "\r\n"

// pathDialTimeout lets a check lose its first packet, and ends the attempt before the kernel sends a third.
const pathDialTimeout = 1500 * time.Millisecond

// respondPadded handles a padded request, and all later requests on its connection. It writes each response at once,
// because net/http would split it. It sets no deadline, because the caller judges the path by a request that stalls.
func respondPadded(rw http.ResponseWriter, r *http.Request) {
	c, requests, err := http.NewResponseController(rw).Hijack()
	if err != nil {
		return
	}
	defer c.Close()
	for err == nil {
		response := "HTTP/1.1 204 No Content\r\n"
		if r.Method == http.MethodGet {
			response += padding
		}
		if _, err = io.WriteString(c, response+"\r\n"); err == nil {
			r, err = http.ReadRequest(requests.Reader)
		}
	}
}

// paddedRequest returns the large request. A member of release 1.5.0 closes the connection after its response.
func (w *Watchdog) paddedRequest() string {
	return "GET /padded HTTP/1.1\r\nHost: member\r\n" + takeoverHeader + ": " + w.lastTakeover() + "\r\n" + padding + "\r\n"
}

// checkPath checks the path of a link until ctx ends.
func (w *Watchdog) checkPath(ctx context.Context, k *link) {
	var p pathConn
	defer p.close()
	for ctx.Err() == nil {
		began, responded := time.Now(), k.responded.Next()
		if w.links.failedSince(k, p.opened) {
			p.close() // After a silence, the kernel would resend a stalled request only seconds after the network has returned.
		}
		if !w.links.steady(k, began) {
			w.links.exchanged(k, pathUnknown, began)
			select { // The connection must open before a fault, which may also stall its handshake.
			case <-responded:
			case <-ctx.Done():
			}
			continue
		}
		if w.links.beginCheck(k, p.conn != nil) {
			w.replacePathConn(ctx, k, &p)
		}
		began = time.Now()
		result := p.exchange(w.paddedRequest())
		w.links.exchanged(k, result, began)
		if result != pathStalled {
			sleep.For(ctx, timing.PathCheckInterval-time.Since(began))
		}
	}
}

// replacePathConn gives p a new connection. If none opens, p keeps its old one. A handshake that stalls is no evidence
// against the path, because the kernel also completes a connection that the member's process cannot accept.
func (w *Watchdog) replacePathConn(ctx context.Context, k *link, p *pathConn) {
	began := time.Now()
	dialing, cancel := context.WithTimeout(ctx, pathDialTimeout)
	defer cancel()
	conn, err := w.dialAddress(dialing, k.address)
	w.links.checkDialed(k, err, began)
	if err != nil {
		return
	}
	securing, cancel := context.WithTimeout(ctx, timing.PathCheckTimeout)
	defer cancel()
	if c, err := w.handshake(securing, conn, k.member, k.address, protocolCall); err == nil {
		p.close()
		*p = pathConn{conn: c, responses: bufio.NewReader(c), opened: began, release: context.AfterFunc(ctx, func() { abortConn(conn) })}
	}
}

// pathConn is the connection of checkPath. The zero value has none.
type pathConn struct {
	conn      *tls.Conn
	responses *bufio.Reader
	opened    time.Time
	waiting   bool        // the response to a large request is outstanding
	release   func() bool // stops the watch on the context
}

// pathResult is what an exchange shows about large packets.
type pathResult uint8

const (
	pathUnknown pathResult = iota
	pathPassed
	pathStalled
)

// exchange sends a ping and then the large request, unless it still waits for an earlier one. It returns pathStalled if
// only the large exchange takes more than linkTimeout. That comes early, so that the leader keeps the synchronous standbys.
func (p *pathConn) exchange(large string) pathResult {
	if p.conn == nil {
		return pathUnknown
	}
	if !p.waiting && (p.send(pingRequest) != nil || p.receive() != nil || p.send(large) != nil) {
		p.close()
		return pathUnknown
	}
	_ = p.conn.SetReadDeadline(time.Now().Add(linkTimeout)) // fails only if the connection is closed
	_, err := p.responses.Peek(1)
	if p.waiting = errors.Is(err, os.ErrDeadlineExceeded); p.waiting {
		return pathStalled
	}
	if err != nil || p.receive() != nil {
		p.close()
		return pathUnknown
	}
	return pathPassed
}

func (p *pathConn) send(request string) error {
	_ = p.conn.SetDeadline(time.Now().Add(timing.PathCheckTimeout)) // fails only if the connection is closed
	_, err := io.WriteString(p.conn, request)
	return err
}

func (p *pathConn) receive() error {
	r, err := http.ReadResponse(p.responses, nil)
	if err != nil {
		return err
	}
	return r.Body.Close()
}

func (p *pathConn) close() {
	if p.conn != nil {
		p.release()
		abortConn(p.conn.NetConn())
		*p = pathConn{}
	}
}

// failedSince reports whether a ping of the link has failed since the given time.
func (ls *links) failedSince(k *link, t time.Time) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return !k.failedAt.Before(t)
}

// steady reports whether a link has answered all its pings since the given time.
func (ls *links) steady(k *link, since time.Time) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return k.steadySince(since)
}

func (k *link) steadySince(t time.Time) bool {
	late := !k.waitingSince.IsZero() && time.Since(k.waitingSince) >= linkTimeout/2
	return k.worked && k.fault == "" && !late && k.failedAt.Before(t)
}

// exchanged records an exchange that began at the given time. A stall counts only if the pings have passed meanwhile.
// Otherwise the link is silent, which other rules cover.
func (ls *links) exchanged(k *link, result pathResult, began time.Time) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	switch {
	case result == pathPassed || !k.steadySince(began):
		k.packets.End(time.Now())
	case result == pathStalled:
		k.packets.Failed(cluster.LargePackets, began)
	}
}

// blockage returns the link's current blockage, or else a recent one. Lost packets take precedence.
func (k *link) blockage(now time.Time) cluster.Blockage {
	if b := k.packets.Report(now); b.Lasted(0) || b.Of != "" && !k.connections.Failing() {
		return b
	}
	return k.connections.Report(now)
}
