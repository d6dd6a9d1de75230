package pgprobe

import (
	"context"
	"net"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/jackc/pgx/v5/pgconn"
)

// TestFailedLoginCancelsNothing checks that no cancel request is sent to a server that disconnects during
// login, while pgconn tries the next host.
func TestFailedLoginCancelsNothing(t *testing.T) { synctest.Test(t, testFailedLogin) }

func testFailedLogin(t *testing.T) {
	cfg, err := pgconn.ParseConfig("host=one,two sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}
	cfg.LookupFunc = func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
	dialled := make(chan string, 10)
	cfg.DialFunc = func(_ context.Context, _, addr string) (net.Conn, error) {
		dialled <- addr
		if addr == "two:5432" {
			synctest.Wait() // let pgconn's cleanup of the first login run
		}
		client, server := net.Pipe()
		go func() {
			_, _ = server.Read(make([]byte, 1024)) // the client's first write
			_ = server.Close()
		}()
		return client, nil
	}
	if _, _, err := Login(t.Context(), cfg, patience); err == nil {
		t.Fatal("logged in on a server that has hung up")
	}
	close(dialled)
	var got []string
	for addr := range dialled {
		got = append(got, addr)
	}
	if want := []string{"one:5432", "two:5432"}; !slices.Equal(got, want) {
		t.Errorf("connections to %v, want %v", got, want)
	}
}
