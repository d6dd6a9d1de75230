package member

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// This file describes this host's configuration, so that the members can compare it with theirs.

// compared holds the parts of a configuration that should be the same on all members. It is immutable. The digests
// are computed later, because their key changes with the cluster secret.
type compared struct {
	plain, texts map[string]string // see configs.Config.Compared
	rules        []auth.RuleText   // nil for the built-in rules
}

// newCompared reads the rule files that f names. It skips a file with an error, because the code that uses the
// file reports that.
func newCompared(f *activeConfig) (c compared) {
	c.plain, c.texts = f.Compared()
	for _, key := range []string{"auth.user_file", "auth.password_file", "listen.tls.ca_secret_file", "listen.tls.client_ca_file"} {
		if file, ok := f.files[key]; ok {
			c.texts[key] = string(file.content[:])
		}
	}
	if maps, _ := readRuleTexts(f.Auth.IdentFile); maps != nil {
		c.texts["auth.ident_file"] = fmt.Sprintf("%q", maps)
	}
	delete(c.plain, "auth.hba_file")
	if f.Auth.SharedRules != "" {
		c.rules, _ = auth.ReadRuleTexts(strings.NewReader(f.Auth.SharedRules), cluster.ClientRules)
	} else {
		c.rules, _ = readRuleTexts(f.Auth.HBAFile)
	}
	if c.rules != nil {
		c.texts[cluster.ClientRules] = fmt.Sprintf("%q", c.rules)
	}
	for key, text := range c.texts { // each report needs a digest of these texts, so shorten them
		sum := sha256.Sum256([]byte(text))
		c.texts[key] = string(sum[:])
	}
	return c
}

// readRuleTexts reads an HBA or ident file. It returns nil if path is empty.
func readRuleTexts(path string) ([]auth.RuleText, error) {
	if path == "" {
		return nil, nil
	}
	file, err := inputlimit.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return auth.ReadRuleTexts(file, path)
}

// digest returns the value that stands for a text in a comparison. A standalone pgproxy has no secret, and no other
// member to compare the text with.
func (m *member) digest(text string) string {
	if m.identity == nil {
		return "(hidden)"
	}
	return cluster.Digest(m.identity.Sum, text)
}

// comparedKeys returns the value of cluster.Report.Compared. It is nil on a witness, which serves no clients.
func (m *member) comparedKeys() cluster.Values {
	if m.cfg.Witness() {
		return nil
	}
	c := m.running().compared
	all := cluster.Values(c.plain).With(nil)
	if m.main.watchdog.State().Format < cluster.Release160 { // A member of 1.5.0 omits these values, which are its defaults.
		maps.DeleteFunc(all, func(key, value string) bool {
			return key == "failover.synchronous" && value == "off" || key == "failover.synchronous_method" && value == "first"
		})
		delete(all, "balance.consistency")
		if b := m.running().Balance; b.ConsistencySet && b.Consistency != lb.ConsistencyUser { // It reports every other value.
			all["balance.consistency"] = string(b.Consistency)
		}
	}
	for key, text := range c.texts {
		all[key] = m.digest(text)
	}
	return all
}

// describe returns the current configuration of this member and its server.
func (m *member) describe(ctx context.Context) cluster.HostConfiguration {
	o := m.shared.current()
	h := cluster.HostConfiguration{Keys: m.comparedKeys(), Overridden: o.overridden, RulesFile: m.running().Auth.HBAFile}
	if o.err != nil {
		h.SharedError = strings.ReplaceAll(o.err.Error(), "\n", "; ")
	}
	for _, r := range m.running().compared.rules {
		if r.Secret != "" {
			r.Secret = m.digest(r.Secret)
		}
		h.Rules = append(h.Rules, strings.TrimSpace(r.Text+" "+r.Secret))
	}
	if m.agent != nil {
		var err error
		if h.Server, err = m.agent.Describe(ctx); err != nil {
			h.Server, h.ServerError = nil, err.Error()
		}
	}
	return h
}
