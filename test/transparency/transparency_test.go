package transparency

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/wirescript"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// bySession lists the scripts that run only in session mode, with the reason why transaction mode differs.
// docs/compatibility.md describes these differences.
var bySession = map[string]string{
	"backend-pid":                   "the session has no server process of its own",
	"reads-only-primary-can-answer": "the session has no server process of its own",
	"terminate-by-another":          "the session has no server process of its own",
	"listen-notify-other":           "the process id of a notification is the server's",
	"prepare-and-protocol":          "pg_prepared_statements shows what the server has",
	"prepare-execute":               "pg_prepared_statements shows what the server has",
	"state-settings-custom":         "a custom setting that nobody has set is empty on a connection that knows its name",
	"transaction-failed-extended":   "25P02 comes from another routine of the server",
	"state-sequences":               "currval is answered by the connection of the last statement that may have written",
}

// byPrimary lists the scripts that do not run with balance.transactions: until_write, with the reason why it
// differs. docs/load-balancing.md describes these differences.
var byPrimary = map[string]string{
	"idle-in-transaction-timeout": "no server has a transaction that consists only of BEGIN",
}

// undisturbed lists the scripts that run without other clients in transaction mode, with the reason.
var undisturbed = map[string]string{
	"many-connections":             usesLast,
	"read-only-nextval":            usesLast,
	"session-random":               usesLast,
	"simple-select-into-and-locks": usesLast,
}

const usesLast = "currval and lastval are 55000 once another session has used the connection"

// plainReads lists the scripts that send reads which pool.prepare can prepare. The tuned modes run them several
// times, and with -short run no others.
var plainReads = []string{
	"extended-basic", "extended-binary", "extended-describe-portal", "extended-error-after-rows", "extended-error-at-each-step",
	"extended-missing-names", "extended-parameters", "extended-simple-in-between", "extended-unnamed-skipped",
	"extended-unnamed-statement", "prepare-beside-unnamed", "state-settings-extended",
}

func hasPlainReads(s *wirescript.Script) bool { return slices.Contains(plainReads, s.Name) }

// TestTransparency runs every script directly and through pgproxy. The responses must be equal byte for byte,
// except for the differences in docs/compatibility.md. In transaction mode, other clients use the same few
// connections between any two messages. In the subtest "transaction alone" there are no other clients, so the
// session gets its last connection again.
func TestTransparency(t *testing.T) {
	all := scripts(t)
	binary := proxytest.Build(t)
	env := startCluster(t)
	direct := env.runner(env.cluster.Primary().Address())
	if err := env.Exec(t.Context(), disturbed); err != nil {
		t.Fatal(err)
	}
	wants := make(map[string]*wirescript.Transcript)   // expected transcripts, recorded by testDirect
	rules := filepath.Join(t.TempDir(), "pg_hba.conf") // The built-in rules reject physical replication.
	if err := os.WriteFile(rules, []byte("host all,replication all all scram-sha-256\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Run("direct", func(t *testing.T) { testDirect(t, direct, all, wants) })
	seed := uint64(1)
	if !testing.Short() {
		seed = uint64(time.Now().UnixNano())
	}
	for _, mode := range []struct {
		name, balance, pool string
		disturbed           bool
		tuned               bool // see proxytest.Options.Tuned
		short               bool // also run with -short; the other modes cover less
	}{
		{"off", "off", "session", false, false, false},
		{"balanced", "statement", "session", false, false, true},
		{"transaction", "off", "transaction", true, false, false},
		{"transaction balanced", "statement", "transaction", true, false, true},
		{"transaction alone", "off", "transaction", false, false, true},
		{"tuned", "statement", "transaction", true, true, false},
		{"tuned alone", "off", "transaction", false, true, true},
	} {
		if testing.Short() && !mode.short {
			continue
		}
		t.Run(mode.name, func(t *testing.T) {
			proxy := proxytest.StartWith(t, binary, env.cluster, proxytest.Options{
				Balance:  "mode: " + mode.balance,
				Sections: "pool: {mode: " + mode.pool + ", size: 3, wait: 45s}\nauth: {hba_file: " + rules + "}\n",
				Tuned:    mode.tuned,
			})
			through := env.runner(proxy.Address())
			var others *disturber
			if mode.disturbed {
				others = newDisturber(t, proxy, seed)
			}
			ran := 0
			for _, s := range all {
				differs := mode.pool == "transaction" && bySession[s.Name] != "" || proxy.Tuned && byPrimary[s.Name] != ""
				if differs || mode.tuned && testing.Short() && !hasPlainReads(s) {
					continue
				}
				t.Run(s.Name, func(t *testing.T) {
					ran++
					if through.Between = nil; others != nil && undisturbed[s.Name] == "" {
						through.Between = others.disturb
					}
					want := wants[s.Name]
					if want == nil { // -run has skipped the direct subtests.
						want = mustRun(t, direct, s)
						wants[s.Name] = want
					}
					checkRun(t, through, s, want)
					for i := 0; mode.tuned && hasPlainReads(s) && i < 5 && !t.Failed(); i++ {
						checkRun(t, through, s, want) // pgproxy prepares a statement only when it repeats
					}
				})
			}
			// Skip this check if -run selected only some scripts.
			if mode.balance != "off" && ran >= len(all)-len(bySession)-len(byPrimary) {
				assertBalanced(t, proxy)
			}
			if mode.tuned && ran >= len(plainReads) {
				through.Between = nil
				assertPrepared(t, proxy, func() {
					for _, s := range all {
						if want := wants[s.Name]; want != nil && s.Name == plainReads[0] {
							checkRun(t, through, s, want)
						}
					}
				})
			}
		})
	}
}

// checkRun runs a script and compares its transcript with want.
func checkRun(t *testing.T, r *wirescript.Runner, s *wirescript.Script, want *wirescript.Transcript) {
	t.Helper()
	got, err := r.Run(t.Context(), s)
	if diff := wirescript.Compare(want, got); diff != "" {
		t.Error(diff)
	}
	if err != nil {
		t.Error(err)
	}
}

// assertPrepared checks that pgproxy prepares the reads of a script, which run repeats. Nothing is prepared while
// pgproxy reloads the catalog, and many of the earlier scripts change the schema.
func assertPrepared(t *testing.T, p *proxytest.Proxy, run func()) {
	t.Helper()
	before := p.PrepareReads(t, "prepared")
	await.Until(t, "ten reads are prepared", func(context.Context) error {
		run()
		if n := p.PrepareReads(t, "prepared") - before; n < 10 {
			return fmt.Errorf("only %d reads were prepared", n)
		}
		return nil
	}, nonstop, promptly)
}

// assertBalanced checks that each standby served reads. Otherwise the run would not have tested load
// balancing.
func assertBalanced(t *testing.T, p *proxytest.Proxy) {
	t.Helper()
	nodes, err := p.Nodes(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		reads, err := strconv.Atoi(n["select_cnt"])
		if err != nil {
			t.Fatalf("node %s: read select_cnt: %v", n["node_id"], err)
		}
		if n["role"] == "standby" && reads == 0 {
			t.Errorf("standby %s answered no read: %v", n["node_id"], nodes)
		}
	}
}
