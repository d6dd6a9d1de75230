package configs

import (
	"maps"
	"runtime"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/proxy"
)

func TestCompared(t *testing.T) {
	f := Parse("/etc/pgproxy.yaml", []byte(`
name: h1
data_dir: /srv/h1
listen: {address: "10.0.0.1:9999", read_only: "10.0.0.1:9998", tls: {cert_file: h1.crt, key_file: h1.key}}
backends: [{name: h1, address: "10.0.0.1:5432"}]
monitor: {require_auth: scram-sha-256}
watchdog: {listen: "10.0.0.1:9000", secret_file: s, members: [{name: h1, address: "10.0.0.1:9000"}]}
pool: {size: 3}
auth: {query: "SELECT secret($1)"}
routes: [{database: app, dbname: shop}]
`))
	if len(f.Faults) > 0 {
		t.Fatal(f.Faults)
	}
	plain, texts := f.Config.Compared()
	want := map[string]string{"listen.read_only": "on port 9998", "listen.tls.cert_file": "set", "listen.tls.key_file": "set", "pool.size": "3"}
	if !maps.Equal(plain, want) {
		t.Errorf("the plain values are %q, want %q", plain, want)
	}
	if got, want := slices.Sorted(maps.Keys(texts)), []string{"auth.query", "routes"}; !slices.Equal(got, want) {
		t.Errorf("the texts are %q, want %q", got, want)
	}
}

// TestComparedLongList checks that the work for a list does not grow with the square of its length.
func TestComparedLongList(t *testing.T) {
	allocated := func(entries int) uint64 {
		c := Default()
		c.Limits = make([]proxy.LimitConfig, entries)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		c.Compared()
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if few, many := allocated(100), allocated(1000); many > 25*few {
		t.Errorf("Compared allocates %d bytes for 100 limits and %d for 1,000, want at most 25 times as many", few, many)
	}
}
