package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/noring"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestRingForbidden checks that pgproxy falls back to epoll and logs the reason if io_uring is forbidden,
// unless listen.driver requires io_uring.
func TestRingForbidden(t *testing.T) {
	if err := noring.Forbid(); err != nil {
		t.Fatal(err)
	}
	if got := AutoDriver(); got != DriverEpoll {
		t.Errorf("auto is %s", got)
	}
	over, end := context.WithCancel(t.Context())
	end()
	for driver, want := range map[Driver]string{
		DriverAuto:    `because the kernel does not support or allow io_uring" loops=1 err="io_uring_setup: operation not permitted"`,
		DriverEpoll:   `"event loops use epoll"`,
		DriverIOUring: "listen.driver is io_uring, but the kernel does not support or allow it (io_uring_setup: operation not permitted): set listen.driver to auto",
	} {
		var said bytes.Buffer
		loops, err := newLoops(&ListenConfig{Driver: driver, Loops: 1}, slog.New(slog.NewTextHandler(&said, nil)))
		if err != nil {
			said.WriteString(err.Error())
		}
		if (err != nil) != (driver == DriverIOUring) || !strings.Contains(said.String(), want) {
			t.Errorf("%s: %v; it says %s", driver, err, &said)
		}
		for _, l := range loops {
			_ = l.Run(over) // Run returns at once and closes the loop
		}
	}
}

// TestLateWriteWithoutLease checks that a deferred write is not sent to the primary if the lease expires
// before the end of the iteration (rule S1). Writes to other servers are still sent.
func TestLateWriteWithoutLease(t *testing.T) {
	st := newFakeLeasedCluster(testState("h:1"))
	l := &eventLoop{Loop: runLoop(t)}
	s := &clientSession{}
	var servers [core.Standby + 1]io.Reader
	for slot, term := range map[core.Slot]*pool.PrimaryTerm{core.Primary: pool.NewPrimaryTerm("h1", 1, st, st), core.Standby: nil} {
		server, client := tcpPair(t)
		k, err := newSocket(l.Loop, client, term)
		if err := errors.Join(err, server.SetDeadline(time.Now().Add(testPatience))); err != nil {
			t.Fatal(err)
		}
		s.mu.servers[slot], servers[slot] = &attachedConn{outbound: outbound{sock: k, state: writeDeferred}}, server
	}
	turn := func(text string) {
		done := make(chan struct{})
		l.Post(taskFunc(func() {
			defer close(done)
			for _, sv := range s.mu.servers[core.Primary:] {
				sv.queue = []byte(text)
			}
			l.deferred = []*clientSession{s}
			l.sendDeferred()
			l.deferred = nil
		}))
		<-done
	}
	turn("BEGIN;")
	st.lapse()
	turn("COMMIT;")
	for slot, want := range map[core.Slot]string{core.Primary: "BEGIN;", core.Standby: "BEGIN;COMMIT;"} {
		_ = s.mu.servers[slot].sock.Close()
		if got, err := io.ReadAll(servers[slot]); string(got) != want || err != nil {
			t.Errorf("server %d has %q, %v; want %q", slot, got, err, want)
		}
	}
}
