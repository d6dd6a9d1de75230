package public

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cause"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestEveryKindHasARule fails for a new kind of problem or event until its author has decided which of its texts are public.
func TestEveryKindHasARule(t *testing.T) {
	for kind := cluster.ProblemUnknown + 1; kind.String() != cluster.ProblemUnknown.String(); kind++ {
		if _, ok := problemDetails[kind]; !ok {
			t.Errorf("problemDetails lacks %s", kind)
		}
	}
	for kind := cluster.EventUnknown + 1; kind.String() != cluster.EventUnknown.String(); kind++ {
		if _, ok := eventTexts[kind]; !ok {
			t.Errorf("eventTexts lacks %s", kind)
		}
	}
}

func TestText(t *testing.T) {
	for text, want := range map[string]string{
		"":                            "",
		`role "alice" does not exist`: Hidden,
		"alice":                       Hidden,
		"it answers to alice":         Hidden,
		"alice said: h1 is lost":      Hidden,
		"h1 is lost\nalice":           Hidden,
		"not seen by h1, h2: alice":   "not seen by h1, h2 " + Hidden,
		"hung: alice; h1 is lost":     "hung " + Hidden,
		"ordered by anna as postgres": "ordered by anna as postgres",
		"refused: nobody listens there for h2, h3 (user=alice; h1 is lost)": "refused: nobody listens there for h2, h3",
	} {
		if got := Text(text); got != want {
			t.Errorf("Text(%q) = %q, want %q", text, got, want)
		}
	}
}

// TestDiffers checks that the position of a configuration error is shown for members of this release and of earlier ones.
func TestDiffers(t *testing.T) {
	for _, prefix := range []string{cluster.DiffersByFault, "the file has a fault, the old configuration is in force: "} {
		if got, want := differs(prefix+"p.yaml:3:1: alice: unknown key"), prefix+"p.yaml:3:1 "+Hidden; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestProblemDetails(t *testing.T) {
	for _, tt := range []struct {
		kind         cluster.ProblemKind
		detail, want string // want is empty if the detail stays
	}{
		{cluster.ProblemFileFaulty, "/etc/p.yaml:3:8: auth.hba_file: /etc/hba:2: alice", "/etc/p.yaml:3:8: auth.hba_file: /etc/hba:2 " + Hidden},
		{cluster.ProblemFileFaulty, "load auth.hba_file: /etc/my rules:2: alice:3: x", "load auth.hba_file: /etc/my rules:2 " + Hidden},
		{cluster.ProblemFileFaulty, "p.yaml:3:1: alice: unknown key", "p.yaml:3:1 " + Hidden},
		{cluster.ProblemFileFaulty, "read monitor.password_file: open /etc/alice: no such file", Hidden},
		{cluster.ProblemLoginRefused, "h1, h2: FATAL: alice", "h1, h2 " + Hidden},
		{cluster.ProblemNotReplaying, "it waits for 4711 alice@shop", Hidden},
		{cluster.ProblemArchiveFails, "000000010000000000000003", ""},
		{cluster.ProblemArchiveLate, "10 minutes", ""},
		{cluster.ProblemCertificate, "/etc/pgproxy/server.crt until 2027-01-02 03:04:05 UTC", ""},
		{cluster.ProblemDiskFilling, "/var/lib/postgresql/15/main", ""},
		{cluster.ProblemRestart, "pool.mode, vip[0].address", ""},
		{cluster.ProblemServerRestart, "max_connections, pg_stat_statements.max", ""},
		{cluster.ProblemNoReaders, "h2 is detached, h3 is further behind than balance.max_lag", ""},
		{200, "it answers", Hidden},
	} {
		if tt.want == "" {
			tt.want = tt.detail
		}
		if got := problem(cluster.Problem{Kind: tt.kind, Detail: tt.detail}).Detail; got != tt.want {
			t.Errorf("%s with %q shows %q, want %q", tt.kind, tt.detail, got, tt.want)
		}
	}
}

// TestPhrasesAreFrozen checks that the phrases are those of commit 3513649a. If it fails, restore them, and give the
// new reason a code in package cause.
func TestPhrasesAreFrozen(t *testing.T) {
	const want = "acbea9807ed9a228c7e8c7e6766c1c6a9e619a0694d379698d6d0cca5492e1fc"
	if got := fmt.Sprintf("%x", sha256.Sum256([]byte(phrases))); got != want {
		t.Errorf("the phrases have the checksum %s, want %s", got, want)
	}
}

// TestCause checks that no free text of a cause is public, however deeply it is wrapped.
func TestCause(t *testing.T) {
	members := []string{"h2", "h3"}
	refused := &cause.Cause{Code: cause.Refused, Members: members, Errors: []string{"alice"}}
	for want, c := range map[string]*cause.Cause{
		"refused: it refuses connections from h2, h3":                                       refused,
		"not seen by h2, h3 " + Hidden:                                                      {Code: cause.NotSeen, Members: members, Error: "alice is lost"},
		"cannot write " + Hidden:                                                            {Code: cause.CannotWrite, Inner: cause.Quote("alice")},
		"cause unknown, last SQLSTATE " + Hidden:                                            {Code: cause.LastSQLState, SQLState: "alice"},
		"h2 cannot vote; refused: it refuses connections from h2, h3":                       {Code: cause.Both, Inner: &cause.Cause{Code: cause.PartnerCannotVote, Member: "h2"}, Next: refused},
		"refused: it refuses connections from h2, h3; cannot write: the disk of /a is full": {Code: cause.DownAndCannotWrite, Inner: refused, Quote: "the disk of /a is full"},
	} {
		if got := Cause(c).String(); got != want {
			t.Errorf("Cause(%q) = %q, want %q", c, got, want)
		}
	}
}
