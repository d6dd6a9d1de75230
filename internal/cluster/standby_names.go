package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"strings"
)

// PostgreSQL knows a synchronous standby only by its application_name, which any replication client can choose. Under a
// Guarantee, a standby therefore streams under a name that nothing else has by accident. A copy of its data directory has that
// name too, so the primary's agent also verifies each new connection, and reports an Impostor if it is not the standby's.

// Impostor is a replication connection that has the slot or the name of a backend, and is not known to come from that backend.
type Impostor struct {
	Backend string `json:"backend"`
	Name    string `json:"name"` // its application_name
	// Certain is set if the connection is proven not to be the backend's. Otherwise the backend could not be asked.
	Certain bool `json:"certain,omitempty"`
	// Confirmed is set if it has confirmed commits that no real synchronous standby has yet.
	Confirmed bool `json:"confirmed,omitempty"`
	// Pending is set while the backend still has time to show those commits. It matters only if the primary is lost meanwhile.
	Pending bool `json:"pending,omitempty"`
}

// StandbyName returns the application_name under which a backend streams while this Guarantee exists.
func (g *Guarantee) StandbyName(backend string) string {
	token := cmp.Or(g.Tokens[backend], g.Token)
	if token == "" {
		return backend
	}
	h := fnv.New32a()
	h.Write([]byte(token + backend))
	return fmt.Sprintf("%s%08x", uniquePrefix(backend), h.Sum32())
}

// uniquePrefix leaves room for eight digits, because PostgreSQL truncates an application_name to 63 bytes.
func uniquePrefix(backend string) string { return backend[:min(len(backend), 63-9)] + "_" }

// IsUniqueName reports whether name has the form that StandbyName gives to a backend with some token.
func IsUniqueName(name, backend string) bool {
	digits, ok := strings.CutPrefix(name, uniquePrefix(backend))
	return ok && len(digits) == 8 && strings.Trim(digits, "0123456789abcdef") == ""
}

// AcceptedNames returns the application_names under which a backend may confirm commits.
func (g *Guarantee) AcceptedNames(backend string) []string {
	if g.PlainNames && g.Tokens[backend] == "" {
		return []string{g.StandbyName(backend), backend}
	}
	return []string{g.StandbyName(backend)}
}

// renameStandbys begins or completes the change from the backends' own names to names with a token. Between the two entries
// both names may confirm, so no commit waits for the change. The standbys remain the same, so the Guarantee stays in force.
func (e *edit) renameStandbys(c Command) error {
	g := e.Guarantee
	switch {
	case g == nil:
		return errors.New("failover.synchronous is off")
	case e.Operation.BarrierBegun():
		return fmt.Errorf("a %s is under way", e.Operation.Kind)
	}
	next := *g
	switch {
	case c.Token != "" && g.Token == "":
		next.Token, next.PlainNames = c.Token, true
		e.addEvent(Event{Kind: EventStandbyNames, Backend: e.Primary, Detail: "the standbys change to unique ones"})
	case c.Token == "" && g.PlainNames:
		next.PlainNames = false
		e.addEvent(Event{Kind: EventStandbyNames, Backend: e.Primary, Detail: "only the unique ones confirm commits"})
	default:
		return nil
	}
	e.Guarantee = &next
	return nil
}

// impostor suspends the Guarantee because commits were confirmed in the name of backend b. It comes into force again by the
// usual rules. With a new token the backend gets another name, and the impostor's no longer confirms commits.
func (e *edit) impostor(b *Backend, c Command) error {
	if e.Guarantee == nil {
		return errors.New("failover.synchronous is off")
	}
	e.addEvent(Event{Kind: EventUnprotected, Backend: e.LastPrimary(), Reason: "an unknown server has confirmed commits in the name of " + b.Name})
	next := e.Guarantee.suspend(e.Epoch, e.at, e.Guarantee.Names()...)
	if c.Token != "" {
		next.Tokens = map[string]string{}
		maps.Copy(next.Tokens, e.Guarantee.Tokens)
		next.Tokens[b.Name] = c.Token
	}
	e.Guarantee = next
	return nil
}
