package scenario

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

const (
	modeKey      = "failover.mode"
	longestLease = 5 * time.Second // the watchdog.lease of a host on which it differs
)

// differingKey is a key that has another value in the file of one host.
type differingKey struct {
	name         string    // empty if the files of the installation are equal
	usual, other string    // the text in the file without and with the difference
	host         *rig.Host // the host on which the key differs now, or nil
	reported     bool      // true once status has named the key and a host on which it differed
}

func newDifferingKey(s site.Site) differingKey {
	switch s[site.Difference] {
	case "lease-differs":
		return differingKey{name: "watchdog.lease", usual: "watchdog:\n", other: "watchdog:\n  lease: " + longestLease.String() + "\n"}
	case "mode-differs":
		// failover.synchronous needs managed mode, so the rest of the line becomes a comment.
		return differingKey{name: modeKey, usual: "failover: ", other: "failover: {mode: external} # "}
	case "two_hosts-differs":
		other := "wait"
		if s[site.Hosts] == other {
			other = "primary_continues"
		}
		return differingKey{name: "watchdog.two_hosts", usual: "two_hosts: " + s[site.Hosts], other: "two_hosts: " + other}
	}
	return differingKey{}
}

// introduceKey makes the key differ on a random host, unless it still differs from an earlier round.
func (c *Chaos) introduceKey(ctx context.Context, r *Run) error {
	k := &c.key
	if k.name == "" {
		return nil
	}
	h := r.Servers()[c.random.IntN(len(r.Servers()))] // drawn in every round, to keep the later draws repeatable
	if k.host != nil {
		return nil
	}
	c.Log("  %s differs on %s", k.name, h.Name)
	k.host = h
	if err := editAndRestart(ctx, h, k.usual, k.other); err != nil {
		return err
	}
	return c.settle(ctx, r)
}

// lacksAgent reports whether the difference leaves a host without an agent.
func (k *differingKey) lacksAgent() bool { return k.host != nil && k.name == modeKey }

// correct gives the key its usual value again.
func (k *differingKey) correct(ctx context.Context) error {
	h := k.host
	k.host = nil
	return editAndRestart(ctx, h, k.other, k.usual)
}

// explains reports whether the difference accounts for a problem, and records whether the problem names it.
func (k *differingKey) explains(p clusterstatus.Finding) bool {
	if k.host == nil {
		return false
	}
	named := strings.Contains(p.Reason, k.name)
	k.reported = k.reported || named && strings.Contains(p.Member+" "+p.Reason, k.host.Name)
	return named || k.name == modeKey // a host in external mode has no agent, which causes further problems
}

// checkReported checks rule 14.
func (k *differingKey) checkReported() error {
	if k.name != "" && !k.reported {
		return fmt.Errorf("rule 14: no problem in status has named %s and the host on which it differs", k.name)
	}
	return nil
}

func editAndRestart(ctx context.Context, h *rig.Host, from, to string) error {
	return errors.Join(h.StopMember(ctx), editConfig(h, strings.NewReplacer(from, to)), restart(h))
}

// editConfig changes the host's pgproxy.yaml. It returns an error if nothing was replaced.
func editConfig(h *rig.Host, change *strings.Replacer) error {
	text, err := os.ReadFile(h.Config)
	if err != nil {
		return err
	}
	changed := change.Replace(string(text))
	if changed == string(text) {
		return fmt.Errorf("edit %s: the text to replace is missing", h.Config)
	}
	return errors.Join(os.WriteFile(h.Config, []byte(changed), 0o600), h.Sync())
}
