package watchdog

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/network/dialfault"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// A link's pings are small and use an open connection, so they pass a firewall that admits no new connection, and a
// switch that drops large frames. The check of the path does what a new client does instead.

// padding is a header that fills more than a jumbo frame.
var padding = "Padding: " + strings.Repeat("x", 10<<10) + "\r\n\r\n"

// respondPadded handles the request of exchangePadded. It writes the response at once, because net/http would split it.
func respondPadded(rw http.ResponseWriter, _ *http.Request) {
	if c, _, err := http.NewResponseController(rw).Hijack(); err == nil {
		defer c.Close()
		_, _ = io.WriteString(c, "HTTP/1.1 204 No Content\r\n"+padding) // The other member notices a failure.
	}
}

// checkPath checks the path of a link until ctx ends. The first failure comes early, so that the leader keeps the
// synchronous standbys. Further checks have more time, so that a slow or lossy link passes one of them.
func (w *Watchdog) checkPath(ctx context.Context, k *link) {
	for timeout := linkTimeout; ctx.Err() == nil; {
		began := time.Now()
		var blocked cluster.Traffic
		if w.links.steady(k, began) {
			blocked = w.exchangePadded(ctx, k, timeout)
		}
		if timeout = linkTimeout; w.links.checked(k, blocked, began) {
			timeout = timing.PathCheckTimeout
			sleep.For(ctx, linkTimeout-time.Since(began))
		} else {
			sleep.For(ctx, timing.PathCheckInterval)
		}
	}
}

// exchangePadded sends and receives a large message on a new connection. It returns what the network has blocked, or "".
func (w *Watchdog) exchangePadded(ctx context.Context, k *link, timeout time.Duration) cluster.Traffic {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := w.dialLink(ctx, k.address)
	if err != nil {
		return dialfault.Of(err)
	}
	defer abortConn(conn)
	defer context.AfterFunc(ctx, func() { abortConn(conn) })()
	c, err := w.handshake(ctx, conn, k.member, k.address, protocolCall)
	if err == nil {
		_, err = io.WriteString(c, "GET /padded HTTP/1.1\r\nHost: member\r\n"+takeoverHeader+": "+w.lastTakeover()+"\r\n"+padding)
	}
	if err == nil {
		_, err = http.ReadResponse(bufio.NewReader(c), nil)
	}
	timedOut, ok := errors.AsType[net.Error](err)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) || ok && timedOut.Timeout() {
		return cluster.LargePackets
	}
	return ""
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

// checked records a check of the path that began at the given time, and reports whether the path is blocked. A failure
// counts only if the pings have passed meanwhile. Otherwise the link is silent, which other rules cover.
func (ls *links) checked(k *link, blocked cluster.Traffic, began time.Time) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if blocked != "" && k.steadySince(began) {
		k.blockage.Failed(blocked, began)
	} else {
		k.blockage.End(time.Now())
	}
	return k.blockage.Failing()
}
