package patroni

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// stored is the part of the knowledge that survives a restart. It grants no lease by itself.
type stored struct {
	Scope   string   `json:"scope"` // name of the Patroni cluster
	Paused  bool     `json:"paused"`
	Timers  timers   `json:"timers"`                   // as in Patroni's configuration
	Adjusts bool     `json:"adjusts_timers,omitempty"` // the leader applies timers.adjusted
	Members []member `json:"members"`
}

// readStored reads the file at path. A missing file is not an error.
func readStored(path string) (s stored, err error) {
	data, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &s)
	}
	if err != nil {
		return stored{}, err
	}
	return s, nil
}

// memberOf returns the member of Patroni that manages a backend, or nil.
func (s *stored) memberOf(b cluster.Spec) *member {
	all := make([]cluster.PatroniMember, len(s.Members))
	for i, m := range s.Members {
		all[i] = m.PatroniMember
	}
	if i := cluster.PatroniMemberOf(all, b); i >= 0 {
		return &s.Members[i]
	}
	return nil
}

// urlOf returns the URL of a backend's Patroni, or "" if it is unknown.
func (s *stored) urlOf(b cluster.Spec, cfg *Config) string {
	if base, err := baseURL(cfg.BackendURLs[b.Name]); err == nil {
		return base
	}
	if m := s.memberOf(b); m != nil {
		return m.URL
	}
	return ""
}

// setMembers records Patroni's list. It keeps an unlisted member as long as its server is a backend, because
// its Patroni may only have been stopped.
func (s *stored) setMembers(listed []member, backends []cluster.Spec) {
	next := stored{Members: slices.Clone(listed)}
	for _, b := range backends {
		if m := s.memberOf(b); m != nil && next.memberOf(b) == nil {
			next.Members = append(next.Members, member{PatroniMember: m.PatroniMember, URL: m.URL, Gone: true})
		}
	}
	s.Members = next.Members
}

// mismatches describes the differences between the backends and Patroni's members that can prevent writes.
func (s *stored) mismatches(backends []cluster.Spec, cfg *Config) (all []string) {
	if len(s.Members) == 0 || len(backends) == 0 {
		return nil
	}
	matched, unmatched := make(map[string]bool), false
	for _, b := range backends {
		switch m := s.memberOf(b); {
		case m != nil:
			matched[m.Name] = true
		case s.urlOf(b, cfg) == "":
			all = append(all, fmt.Sprintf("Patroni lists no member with the name or address of the backend %s", b.Name))
		default:
			unmatched = true // backend_urls may lead to the leader
		}
	}
	for _, m := range s.Members {
		if m.Leader && !matched[m.Name] && !unmatched {
			all = append(all, fmt.Sprintf("Patroni's leader %s (%s) is not in backends", m.Name, m.Address))
		}
	}
	return all
}

// answer is the result of GET /primary at one URL.
type answer struct {
	url    string
	status status
	err    error
}

// askAll asks all URLs for their status concurrently.
func (c *Client) askAll(ctx context.Context, timeout time.Duration, urls []string) []answer {
	all := make([]answer, len(urls))
	var asking sync.WaitGroup
	for i, url := range urls {
		asking.Go(func() {
			s, err := c.status(ctx, timeout, url)
			all[i] = answer{url, s, err}
		})
	}
	asking.Wait()
	return all
}

// chooseScope returns the Patroni cluster to follow, given the answers from the configured URLs. A known
// cluster is left only if all of them agree on another, so that one wrong URL cannot redirect the clients.
// chooseScope returns an error if no cluster is known and they disagree.
func chooseScope(known string, seeds []answer) (string, error) {
	var scopes []string
	silent := false
	for _, a := range seeds {
		if silent = silent || a.err != nil; a.err == nil && !slices.Contains(scopes, a.status.Patroni.Scope) {
			scopes = append(scopes, a.status.Patroni.Scope)
		}
	}
	switch {
	case len(scopes) > 1:
		return known, fmt.Errorf("failover.patroni.urls lead to different Patroni clusters: %q", scopes)
	case len(scopes) == 1 && (known == "" || !silent):
		return scopes[0], nil
	}
	return known, nil
}

// listing is what one member has said about the whole cluster.
type listing struct {
	members []member
	paused  bool
	timers  timers
}

// list reads the members and the timers from the first source that belongs to the cluster scope and provides
// them. It asks the leader last, because that makes Patroni update status.LastSeen even if its loop hangs.
// After a timeout it asks no other source, because that one would wait for the same store.
func (c *Client) list(ctx context.Context, timeout time.Duration, scope string, sources []answer) (l listing, err error) {
	var first, last []answer
	for _, a := range sources {
		if a.status.Leader {
			last = append(last, a)
		} else {
			first = append(first, a)
		}
	}
	var asked, failures []string
	for _, a := range append(first, last...) {
		if slices.Contains(asked, a.url) {
			continue
		}
		asked = append(asked, a.url)
		if err = a.err; err == nil {
			err = (&stored{Scope: scope}).checkScope(a.url, a.status)
		}
		if err == nil {
			l.members, l.paused, err = c.members(ctx, timeout, a.url)
		}
		if err == nil {
			l.timers, err = c.timers(ctx, timeout, a.url)
		}
		if err == nil {
			return l, nil
		}
		if failures = append(failures, err.Error()); a.err == nil && errors.Is(err, errNoResponse) {
			break
		}
	}
	return listing{}, fmt.Errorf("cannot read the list of members: %s", strings.Join(failures, "; "))
}
