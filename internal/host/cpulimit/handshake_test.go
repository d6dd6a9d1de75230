package cpulimit

import (
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// clientHello returns the first record of a TLS client.
func clientHello() []byte {
	client, server := net.Pipe()
	defer server.Close()
	go func() { _ = tls.Client(client, &tls.Config{InsecureSkipVerify: true}).Handshake() }()
	b := make([]byte, 1<<16)
	n, _ := server.Read(b)
	return b[:n]
}

// TestSlotIsHeldOnlyToCompute runs both sides of a handshake with one slot, next to clients that stall at each stage.
func TestSlotIsHeldOnlyToCompute(t *testing.T) {
	pair, hello := fake.NewAuthority(t).Pair("server"), clientHello()
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		synctest.Test(t, func(t *testing.T) {
			l := New(1)
			wantSlots := func(when string, want int) {
				if got := len(l.slots); got != want {
					t.Errorf("%s: %d slots are held %s, want %d", tls.VersionName(version), got, when, want)
				}
			}
			config := &tls.Config{
				MaxVersion: version, InsecureSkipVerify: true, SessionTicketsDisabled: true,
				GetCertificate:   func(*tls.ClientHelloInfo) (*tls.Certificate, error) { wantSlots("to sign", 1); return &pair, nil },
				VerifyConnection: func(tls.ConnectionState) error { wantSlots("to verify", 1); return nil },
			}
			var servers sync.WaitGroup
			t.Cleanup(servers.Wait)
			dial := func() net.Conn {
				client, server := net.Pipe()
				below := l.Below(server)
				servers.Go(func() { _ = below.Accept(t.Context(), tls.Server(below, config)) })
				return client
			}
			for _, sent := range []int{0, 3, len(hello) - 1, len(hello)} {
				client := dial()
				for i := range sent {
					_, _ = client.Write(hello[i : i+1])
				}
				synctest.Wait()
				wantSlots("by a stalled client", 0)
			}
			below := l.Below(dial())
			if err := below.Connect(t.Context(), tls.Client(below, config)); err != nil {
				t.Error(err)
			}
			synctest.Wait()
			wantSlots("after the handshake", 0)
		})
	}
}

func TestNoHandshakeForClosedClient(t *testing.T) {
	client, server := net.Pipe()
	go func() { _, _ = client.Write(clientHello()); _ = client.Close() }()
	below := New(1).Below(server)
	ctx := WithClient(t.Context(), func() bool { return true })
	if err := below.Accept(ctx, tls.Server(below, new(tls.Config))); !errors.Is(err, ErrLeft) {
		t.Errorf("Accept() = %v, want %v", err, ErrLeft)
	}
}

func TestRecordEnds(t *testing.T) {
	stream := []byte("\x16\x03\x03\x00\x02ab" + "\x16\x03\x03\x00\x00" + "\x16\x03\x03\x01\x00abc")
	for from := range stream {
		for to := from; to <= len(stream); to++ {
			var r recordEnds
			r.scan(stream[:from])
			if got, want := r.scan(stream[from:to]), from < 7 && to >= 7 || from < 12 && to >= 12; got != want {
				t.Errorf("scan(stream[%d:%d]) = %v, want %v", from, to, got, want)
			}
		}
	}
}
