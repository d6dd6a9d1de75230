package diagnosis

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// TestKindsAreComplete checks that each recorded kind has a row, and that each row has a text and a remedy.
func TestKindsAreComplete(t *testing.T) {
	for kind := cluster.ProblemUnknown + 1; kind.String() != ""; kind++ {
		if rank(kind.String()) < 0 {
			t.Errorf("Kinds has no row for %s", kind)
		}
	}
	for i, k := range Kinds {
		if got := rank(k.Name); got != i {
			t.Errorf("%s has the rows %d and %d, want one", k.Name, got, i)
		}
		if stored := new(cluster.ProblemKind).UnmarshalText([]byte(k.Name)) == nil; stored != (k.Text == "") {
			t.Errorf("%s has the text %q, want one either here or in package cluster", k.Name, k.Text)
		}
		if k.Meaning == "" || k.Remedy == "" {
			t.Errorf("%s has the meaning %q and the remedy %q, want both", k.Name, k.Meaning, k.Remedy)
		}
	}
}

func TestProblemDetails(t *testing.T) {
	for _, tt := range []struct {
		kind         cluster.ProblemKind
		detail, want string // want is empty if the detail stays
	}{
		{cluster.ProblemFileFaulty, "/etc/p.yaml:3:8: auth.hba_file: /etc/hba:2: alice", "/etc/p.yaml:3:8: auth.hba_file: /etc/hba:2 " + public.Hidden},
		{cluster.ProblemFileFaulty, "load auth.hba_file: /etc/my rules:2: alice:3: x", "load auth.hba_file: /etc/my rules:2 " + public.Hidden},
		{cluster.ProblemFileFaulty, "p.yaml:3:1: alice: unknown key", "p.yaml:3:1 " + public.Hidden},
		{cluster.ProblemFileFaulty, "read monitor.password_file: open /etc/alice: no such file", public.Hidden},
		{cluster.ProblemLoginRefused, "h1, h2: FATAL: alice", "h1, h2 " + public.Hidden},
		{cluster.ProblemNotReplaying, "it waits for 4711 alice@shop", public.Hidden},
		{cluster.ProblemArchiveFails, "000000010000000000000003", ""},
		{cluster.ProblemArchiveLate, "10 minutes", ""},
		{cluster.ProblemCertificate, "/etc/pgproxy/server.crt until 2027-01-02 03:04:05 UTC", ""},
		{cluster.ProblemCertificate, "a CA in /etc/pgproxy/server.crt until 2027-01-02 03:04:05 UTC", ""},
		{cluster.ProblemDiskFilling, "/var/lib/postgresql/15/main", ""},
		{cluster.ProblemRestart, "pool.mode, vip[0].address", ""},
		{cluster.ProblemServerRestart, "max_connections, pg_stat_statements.max", ""},
		{cluster.ProblemNoReaders, "h2 is detached, h3 is further behind than balance.max_lag", ""},
		{cluster.ProblemDurability, "it answers", public.Hidden},
	} {
		if tt.want == "" {
			tt.want = tt.detail
		}
		if got := PublicState(&cluster.State{Problems: []cluster.Problem{{Kind: tt.kind, Detail: tt.detail}}}).Problems[0].Detail; got != tt.want {
			t.Errorf("%s with %q shows %q, want %q", tt.kind, tt.detail, got, tt.want)
		}
	}
}
