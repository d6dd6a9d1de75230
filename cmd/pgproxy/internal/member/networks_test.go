package member

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

func prefixes(text string) (all []netip.Prefix) {
	for item := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParsePrefix(item))
	}
	return all
}

func TestHostNetworks(t *testing.T) {
	var h hostNetworks
	cfg := &configs.Config{VIP: []vip.Config{{Address: "10.9.0.100/24"}}}
	for _, step := range []struct {
		what      string
		running   bool
		has, want string
	}{
		{"the start", true, "10.1.0.11/24 127.0.0.1/8 fe80::1/64", "10.1.0.0/24 10.9.0.0/24"},
		{"the virtual IP and a new address arrive", true, "10.1.0.11/24 10.9.0.100/24 fd00::1/64", "10.1.0.0/24 10.9.0.0/24 fd00::/64"},
		{"the addresses vanish with the carrier", false, "", "10.1.0.0/24 10.9.0.0/24 fd00::/64"},
		{"the host is renumbered", true, "10.2.0.11/24", "10.2.0.0/24 10.9.0.0/24"},
	} {
		h.update([]device{{"eth0", step.running, prefixes(step.has)}}, cfg)
		if got := h.routable(); !slices.Equal(got, prefixes(step.want)) {
			t.Errorf("%s: routable() = %v, want %s", step.what, got, step.want)
		}
	}
}

func TestNetworksOfOtherMembers(t *testing.T) {
	cfg := &configs.Config{Name: "h1", Watchdog: &watchdog.Config{Members: []watchdog.Member{{Name: "h1"}, {Name: "listed"}, {Name: "removed"}}}}
	state := &cluster.State{
		Hosts: []cluster.Host{{Name: "published"}, {Name: "removed", Removed: true}},
		Networks: map[string][]netip.Prefix{
			"h1": prefixes("10.1.0.0/24"), "listed": prefixes("10.2.0.0/24"), "published": prefixes("fd03::/64"),
			"removed": prefixes("10.4.0.0/24"), "unlisted": prefixes("10.5.0.0/24"),
		},
	}
	for address, want := range map[string]bool{
		"10.1.0.9": false, "10.2.0.9": true, "::ffff:10.2.0.9": true, "fd03::9": true, "10.4.0.9": false, "10.5.0.9": false,
	} {
		if got := inMemberNetwork(cfg, state, netip.MustParseAddr(address)); got != want {
			t.Errorf("inMemberNetwork(%s) = %v, want %v", address, got, want)
		}
	}
}

func TestHasEarlierAccess(t *testing.T) {
	for earlier, starts := range map[bool]int{true: 0, false: 1} {
		dir := t.TempDir()
		for range starts {
			if got, err := hasEarlierAccess(dir); got || err != nil {
				t.Errorf("without a Raft log, hasEarlierAccess = %v, %v; want false", got, err)
			}
		}
		if err := os.WriteFile(filepath.Join(dir, "raft.db"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := hasEarlierAccess(dir); got != earlier || err != nil {
			t.Errorf("after %d starts of this release, hasEarlierAccess = %v, %v; want %v", starts, got, err, earlier)
		}
	}
}

// TestSharedNetworks checks that the values from an upgrade and from the advice for a client survive a member's copy, and load.
func TestSharedNetworks(t *testing.T) {
	doc := withOpenKeys(&cluster.Shared{Revision: 3, Values: map[string]string{"pool.size": "7"}}, cluster.AccessKeys)
	if read, err := configs.SharedValues("copy", configs.SharedText(doc.Values)); !maps.Equal(read, doc.Values) || len(read) != 3 || err != nil {
		t.Errorf("the copy has %v, %v; want %v", read, err, doc.Values)
	}
	if again := withOpenKeys(doc, cluster.AccessKeys); again != nil {
		t.Errorf("the keys are recorded again: %+v", again)
	}
	want := prefixes("::/0 fd00::/128 ::1/128 10.0.0.0/8")
	_, text, _ := strings.Cut(strings.TrimSuffix(auth.AddCommand(cluster.ClientNetworks, want), "'"), "=")
	values, err := configs.SharedAssignment(cluster.ClientNetworks, text)
	f := configs.ParseShared("p.yaml", []byte(`backends: [{name: a, address: "10.0.0.1:5432"}]`), values)
	if got, _ := f.Config.Auth.Networks.ParseOrAll(); !slices.Equal(got, want) || err != nil || len(f.Faults) > 0 {
		t.Errorf("%s gives %v, %v, %v; want %v", text, got, err, f.Faults, want)
	}
}

func TestStatusGate(t *testing.T) {
	const near, far = "10.1.0.9", "192.0.2.1"
	page := func(mux *http.ServeMux) {
		mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(mark)) })
	}
	s := newStatusServer("", prometheus.NewRegistry(), func(name string) ([]string, error) {
		if name == "down" {
			return nil, errors.New(mark)
		}
		return []string{mark}, nil
	}, page, nil)
	s.gate = &statusGate{
		admits: netip.MustParsePrefix("10.1.0.0/24").Contains, refused: func(netip.Addr) {},
		hasToken: func(r *http.Request) bool { return r.TLS != nil && r.Header.Get("Authorization") == "Bearer right" },
	}
	for _, tt := range []struct {
		from, claimed, path, authorization string
		tls                                bool
		code                               int
		details                            bool
	}{
		{from: near, path: "/", code: 200, details: true},
		{from: near, path: "/readyz", code: 200, details: true},
		{from: far, path: "/", code: 403},
		{from: far, path: "/metrics", code: 403},
		{from: far, path: "/healthz", code: 200},
		{from: far, path: "/readyz", code: 200},
		{from: far, path: "/readyz/down", code: 503},
		{from: far, path: "/readyz/../", code: 307},
		{from: far, path: "/", tls: true, authorization: "Bearer wrong", code: 401},
		{from: far, path: "/", tls: true, authorization: "Bearer right", code: 200, details: true},
		{from: far, path: "/", tls: true, authorization: "Basic eDpyaWdodA==", code: 200, details: true},
		{from: near, claimed: far, path: "/", code: 403},
		{from: far, claimed: near, path: "/", code: 403},
	} {
		claimed, _ := netip.ParseAddr(tt.claimed)
		r, w := httptest.NewRequestWithContext(context.WithValue(t.Context(), connKey{}, &dualConn{client: claimed}), http.MethodGet, tt.path, nil), httptest.NewRecorder()
		if r.RemoteAddr = tt.from + ":1"; tt.tls {
			r.TLS = new(tls.ConnectionState)
		}
		r.Header.Set("Authorization", tt.authorization)
		if s.http.Handler.ServeHTTP(w, r); w.Code != tt.code || strings.Contains(w.Body.String(), mark) != tt.details {
			t.Errorf("%+v: got %d %q", tt, w.Code, w.Body)
		}
	}
}

func TestCompareRules(t *testing.T) {
	const debian, block = "host all all 127.0.0.1/32 scram-sha-256\n", "# BEGIN pgproxy\nhost all all 10.1.0.11/32 md5  # member\n# END pgproxy\n"
	const warning, note = "h1: pgproxy admits clients that", NoteMark + "h1: pgproxy admits clients that"
	for _, tt := range []struct{ auth, rules, server, want string }{
		{"{networks: [all]}", "", debian, warning},
		{"{networks: [all]}", "", block + debian, warning},
		{"{networks: [10.2.0.0/16]}", "", block + debian, note},
		{"{networks: [all]}", "", "host all all all md5", ""},
		{"{networks: [10.2.0.0/16]}", "host all all auth.networks md5", debian, note},
		{"{}", "host all all 10.2.0.0/16 md5", debian + "hostssl all all all md5", warning},
	} {
		f := configs.Parse("p.yaml", []byte("backends: [{name: h1, address: \"127.0.0.1:5432\"}]\nauth: "+tt.auth))
		f.Config.Auth.SharedRules = tt.rules
		got := strings.Join(compareRules(t.Context(), f.Config, "h1", "pg_hba.conf", tt.server, auth.ConnInfo{Remote: netip.MustParseAddr("127.0.0.1")}), "\n")
		if !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" || len(f.Faults) > 0 {
			t.Errorf("%+v: got %q, %v", tt, got, f.Faults)
		}
	}
}
