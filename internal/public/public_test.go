package public

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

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

// TestDecisionsArePublic checks that phrases covers every reason that the leader produces in the scripts of
// package failover. A missing reason would be truncated on the status page.
func TestDecisionsArePublic(t *testing.T) {
	// command matches the output of a script for a command, and captures its reason.
	command := regexp.MustCompile(`^[a-z][^:=]*: (.*)`)
	// noReason matches lines that are not commands, and problems whose text is fixed by their kind.
	noReason := regexp.MustCompile(`^(ask|waiting):|^trouble \S+ (the primary gets|the standby does not stream|the server refuses|the rebuild|the split|split brain|the agent cannot|the server runs as a primary|no longer waits|.* again$)`)
	// foreign matches the error messages that the scripts invent for agents and servers.
	foreign := regexp.MustCompile(`it did not work|its disk is full|its data_dir takes|too little space|connection refused$`)
	scripts, _ := filepath.Glob("../../failover/testdata/*")
	checked := 0
	for _, script := range scripts {
		data, err := os.ReadFile(script)
		if err != nil {
			t.Fatal(err)
		}
		for _, section := range strings.Split(string(data), "\n----\n")[1:] {
			output, _, _ := strings.Cut(section, "\n\n")
			for line := range strings.Lines(output) {
				m := command.FindStringSubmatch(line)
				if line = strings.TrimSpace(line); m == nil || noReason.MatchString(line) || foreign.MatchString(line) {
					continue
				}
				if checked++; strings.HasSuffix(Text(m[1]), Hidden) {
					t.Errorf("%s: %s is shown as %q", filepath.Base(script), line, Text(m[1]))
				}
			}
		}
	}
	if checked < 100 {
		t.Errorf("the scripts have only %d reasons: has their format changed?", checked)
	}
}
