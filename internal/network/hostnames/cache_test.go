package hostnames

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const address = "db.test:5432"

// response is what the name server does with a query: after the delay it returns ip, or else err.
type response struct {
	delay time.Duration
	ip    string
	err   error
}

var (
	working = response{ip: "192.0.2.1"}
	silent  = response{delay: 10 * time.Second, err: &net.DNSError{IsTimeout: true}}
	deleted = response{err: &net.DNSError{IsNotFound: true}}
)

// process is a Cache with a simulated name server.
type process struct {
	*Cache
	response atomic.Pointer[response]
}

func start(t *testing.T, file string) *process {
	p := &process{Cache: Open(file, slog.New(slog.DiscardHandler))}
	p.Lookup = func(context.Context, string, string) ([]netip.Addr, error) {
		r := p.response.Load()
		if <-time.After(r.delay); r.err != nil {
			return nil, r.err
		}
		return []netip.Addr{netip.MustParseAddr(r.ip)}, nil
	}
	t.Cleanup(func() { <-time.After(LookupTimeout) })
	return p
}

func (p *process) run(d time.Duration, r response, addresses ...string) {
	p.response.Store(&r)
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	p.Run(ctx, func() []string { return addresses })
}

func TestAddressesAfterRestart(t *testing.T) {
	for _, tt := range []struct {
		name string
		now  response
		peer Peer
		want string
	}{
		{"member in an outage", silent, Member, "[192.0.2.1] after 200ms"},
		{"server in an outage", silent, Server, "[192.0.2.1] after 1s"},
		{"deleted member", deleted, Member, "[192.0.2.1] after 0s"},
		{"deleted server", deleted, Server, "[] after 0s"},
		{"moved member", response{ip: "2001:db8::2"}, Member, "[2001:db8::2] after 0s"},
		{"moved server and a slow answer", response{delay: 900 * time.Millisecond, ip: "192.0.2.2"}, Server, "[192.0.2.2] after 900ms"},
	} {
		synctest.Test(t, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "addresses.json")
			if err := os.WriteFile(file, []byte("damaged"), 0o600); err != nil {
				t.Fatal(err)
			}
			start(t, file).run(time.Second, working, address)
			start(t, file).run(2*forgetAfter, silent, address) // an outage does not age the file
			p, began := start(t, file), time.Now()
			p.response.Store(&tt.now)
			all, err := p.Name(address).Addresses(t.Context(), tt.peer)
			if got := fmt.Sprint(all, " after ", time.Since(began)); got != tt.want || (err != nil) != (all == nil) {
				t.Errorf("%s: got %s and the error %v, want %s", tt.name, got, err, tt.want)
			}
		})
	}
}

func TestFileForgetsUnusedNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "addresses.json")
		start(t, file).run(time.Second, working, address, "removed.test:5432")
		start(t, file).run(2*forgetAfter, working, address, "192.0.2.7:5432", "[fe80::1%eth0]:9000", "/run/postgresql:5432", ":9000", "")
		const want = `{"db.test:5432":["192.0.2.1"]}`
		if got, err := os.ReadFile(file); string(got) != want {
			t.Errorf("the file has %s (%v), want %s", got, err, want)
		}
	})
}

func TestUnresolved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := start(t, filepath.Join(t.TempDir(), "addresses.json"))
		for _, step := range []struct {
			name     string
			response response
			seconds  time.Duration
			want     bool
		}{
			{"never resolved", deleted, 61, false},
			{"working", working, 1, false},
			{"brief failure", deleted, 9, false},
			{"the first name server is dead", response{delay: 5 * time.Second, ip: working.ip}, 61, false},
			{"outage", silent, 26, true},
			{"repaired", working, 6, false},
			{"deleted", deleted, 11, true},
		} {
			p.run(step.seconds*time.Second, step.response, address)
			if _, got := p.Unresolved([]string{address})["db.test"]; got != step.want {
				t.Errorf("%s: unresolved is %t, want %t", step.name, got, step.want)
			}
		}
	})
}
