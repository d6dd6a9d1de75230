package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// SyncRule holds the failover.synchronous settings on which the configuration files of the reachable voters
// agree.
type SyncRule struct {
	Strict   bool       `json:"strict,omitempty"` // commits wait even if too few standbys are available
	Method   SyncMethod `json:"method"`
	Standbys int        `json:"standbys"` // number of standbys that must confirm a commit
	// OtherSite is true if failover.synchronous_site is other. It requires Release120.
	OtherSite bool `json:"other_site,omitempty"`
	// Auto is true if failover.synchronous is auto. It requires Release160.
	Auto bool `json:"auto,omitempty"`
}

// Guarantee holds the synchronous standbys that pgproxy has chosen for the primary. It is immutable. To find
// out which standbys have the commits, a failover uses State.Sync instead, because that also covers the
// commits that were made before this choice took effect.
type Guarantee struct {
	Rule SyncRule `json:"rule"`
	// ID is the epoch at which Standbys were chosen. The primary's agent reports this ID when the choice is
	// in effect.
	ID       uint64         `json:"id"`
	Num      int            `json:"num,omitempty"`      // number of Standbys that must confirm a commit
	Standbys []GuaranteedBy `json:"standbys,omitempty"` // empty if commits do not wait for any standby
	InForce  bool           `json:"in_force,omitempty"`
	// Suspended is the time since which acknowledged commits may exist only on the primary. It is zero if
	// there are no such commits.
	Suspended time.Time `json:"suspended,omitzero"`
	// Accepted is the standby that an operator has named in promote --accept-loss. It may be promoted even
	// though it may lack acknowledged commits.
	Accepted string `json:"accepted,omitempty"`
	// Token is hashed into each standby's application_name to make the name unique (see StandbyName). It is
	// empty before Release101.
	Token string `json:"token,omitempty"`
	// Tokens overrides Token for individual backends. A backend gets its own token, and thus a new
	// application_name, after another replication client has used its name.
	Tokens map[string]string `json:"tokens,omitempty"`
	// PlainNames is true while the standbys are changing to unique names and may still confirm commits under
	// their backend names.
	PlainNames bool `json:"plain_names,omitempty"`
}

// GuaranteedBy is one synchronous standby of a Guarantee.
type GuaranteedBy struct {
	Backend string `json:"backend"`
	// Since is the time since which the standby has had every acknowledged commit. It is zero if the standby
	// has not caught up yet, or if other standbys can confirm a commit instead.
	Since time.Time `json:"since,omitzero"`
}

// Enforced reports whether pgproxy has chosen the synchronous standbys, and that choice is in effect. g may be nil.
func (g *Guarantee) Enforced() bool { return g != nil && g.InForce }

// Strict reports whether failover.synchronous is strict. g may be nil.
func (g *Guarantee) Strict() bool { return g != nil && g.Rule.Strict }

// Names returns the backends that commits wait for.
func (g *Guarantee) Names() []string {
	all := make([]string, len(g.Standbys))
	for i, s := range g.Standbys {
		all[i] = s.Backend
	}
	return all
}

// Setting returns the value of synchronous_standby_names.
func (g *Guarantee) Setting() string {
	if len(g.Standbys) == 0 {
		return ""
	}
	names := SyncNames{Method: g.Rule.Method, Num: g.Num}
	for _, s := range g.Standbys {
		names.Names = append(names.Names, g.AcceptedNames(s.Backend)...)
	}
	return names.String()
}

// Setting returns the value that synchronous_standby_names gets when this choice replaces g, which may be
// nil.
func (c *Chosen) Setting(g *Guarantee) string { return c.nextGuarantee(g, time.Time{}).Setting() }

// syncRecord returns the value of State.Sync that describes which standbys have the commits acknowledged
// under g alone.
func (g *Guarantee) syncRecord() Sync {
	names := slices.Sorted(slices.Values(g.Names()))
	return Sync{Method: g.Rule.Method, Num: g.Num, Standbys: names, Listed: len(names)}
}

// preserves reports whether s, a record of which standbys have the commits, remains true for commits that are
// acknowledged under g. That is the case if s names no standby, or if g makes every standby in s confirm each
// commit. It returns false if s describes asynchronous replication.
func (g *Guarantee) preserves(s Sync) bool {
	if s.Method == SyncNone {
		return false
	}
	allConfirm := g.Num == len(g.Standbys) && !slices.ContainsFunc(s.Standbys, func(name string) bool { return g.By(name) == nil })
	return allConfirm || len(s.Standbys) == 0
}

// By returns the entry of a backend in Standbys. It returns nil if there is none or if g is nil.
func (g *Guarantee) By(backend string) *GuaranteedBy {
	if g == nil {
		return nil
	}
	for i := range g.Standbys {
		if g.Standbys[i].Backend == backend {
			return &g.Standbys[i]
		}
	}
	return nil
}

// NotDown returns how many of the named standbys are not recorded as down. The primary's own view is not
// enough, because it lists a standby on a lost host until wal_sender_timeout (one minute) expires.
func (s *State) NotDown(standbys []string) (n int) {
	for _, name := range standbys {
		if b := s.Backend(name); b == nil || b.Status != StatusDown {
			n++
		}
	}
	return n
}

// HandsOver reports whether a standby may still be the only one with a commit, while pgproxy can move its synchronous
// role to another standby.
func (s *State) HandsOver(standby string) bool {
	if s.Guarantee == nil || s.UpPrimary() == nil || !slices.Contains(s.Sync.Standbys, standby) {
		return false
	}
	return slices.ContainsFunc(s.Backends, func(b Backend) bool {
		return b.Name != standby && s.UpStandby(b.Name) != nil && b.Preference.MayBeSynchronous()
	})
}

// Chosen is the leader's choice of synchronous standbys.
type Chosen struct {
	Rule  SyncRule `json:"rule"`
	Num   int      `json:"num,omitempty"`
	Names []string `json:"names,omitempty"` // backend names; empty if commits should not wait for any standby
}

// Is reports whether g has the same rule and standbys as c.
func (c *Chosen) Is(g *Guarantee) bool {
	if g == nil {
		return false
	}
	return c.Rule == g.Rule && c.Num == g.Num && slices.Equal(c.Names, g.Names())
}

// String formats the choice, for example "first 1 of [h2]" or "nobody". Apply stores the result in the State,
// so the wording must not change.
func (c *Chosen) String() string {
	if len(c.Names) == 0 {
		return "nobody"
	}
	return fmt.Sprintf("%s %d of %v", c.Rule.Method, c.Num, c.Names)
}

// nextGuarantee returns the Guarantee that results when the standbys chosen in c replace those of g. If
// synchronous_standby_names stays the same, the new Guarantee keeps g's ID, and is in effect if g was.
func (c *Chosen) nextGuarantee(g *Guarantee, at time.Time) *Guarantee {
	next := &Guarantee{Rule: c.Rule, Num: c.Num}
	for _, name := range c.Names {
		by := GuaranteedBy{Backend: name}
		if old := g.By(name); old != nil {
			by.Since = old.Since
		}
		next.Standbys = append(next.Standbys, by)
	}
	if g != nil {
		next.Suspended, next.Accepted = g.Suspended, g.Accepted
		next.Token, next.Tokens, next.PlainNames = g.Token, g.Tokens, g.PlainNames
		if next.Setting() == g.Setting() {
			next.ID, next.InForce = g.ID, g.InForce
		}
	}
	if len(c.Names) == 0 && next.Suspended.IsZero() {
		next.Suspended = at
	}
	return next
}

func (e *edit) checkChosen(c *Chosen, primary string) error {
	if c.Rule.Method != SyncFirst && c.Rule.Method != SyncAny {
		return fmt.Errorf("method %d: %w", c.Rule.Method, ErrUnknown)
	}
	if (c.Num == 0) != (len(c.Names) == 0) {
		return fmt.Errorf("commits cannot wait for %d of %d standbys", c.Num, len(c.Names))
	}
	for i, name := range c.Names {
		if e.Backend(name) == nil || name == primary || slices.Contains(c.Names[:i], name) {
			return fmt.Errorf("commits of %s cannot wait for %q", primary, name)
		}
	}
	return nil
}

// chooseSyncStandbys records a new choice of synchronous standbys. Until the choice is in effect, State.Sync
// includes both the old and the new standbys, because either may have confirmed a commit.
func (e *edit) chooseSyncStandbys(c Command) error {
	switch {
	case e.Operation.BarrierBegun():
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	case c.Chosen == nil && e.Guarantee == nil:
		return nil
	case c.Chosen == nil:
		e.Guarantee = nil
		e.addEvent(Event{Kind: EventSynchronous, Backend: e.Primary, Detail: "synchronous_standby_names is its operator's", Reason: c.Reason, Cause: c.Cause})
		return nil
	case e.Primary == "":
		return errors.New("there is no primary")
	}
	if err := e.checkChosen(c.Chosen, e.Primary); err != nil {
		return err
	}
	if c.Chosen.Is(e.Guarantee) {
		return nil
	}
	next := c.Chosen.nextGuarantee(e.Guarantee, e.at)
	// pgproxy has not managed the synchronous standbys so far, so commits may be only on the primary until
	// this choice takes effect.
	if e.Guarantee == nil {
		next.Suspended = e.at
	}
	if len(next.Standbys) > 0 && !next.InForce && !next.preserves(e.Sync) {
		e.Sync = e.Sync.Join(next.syncRecord())
	}
	kind := EventSynchronous
	if len(next.Standbys) == 0 {
		kind = EventUnprotected
	}
	e.addEvent(Event{Kind: kind, Backend: e.Primary, Detail: "commits are to wait for " + c.Chosen.String(), Reason: c.Reason, Cause: c.Cause})
	if next.ID == 0 {
		next.ID = e.Epoch
	}
	for i := range e.Backends {
		b := &e.Backends[i]
		was, is := e.Guarantee.By(b.Name) != nil, next.By(b.Name) != nil
		methodChanges := was && is && e.Guarantee.Rule.Method != next.Rule.Method
		if was != is || methodChanges {
			b.Listed = e.at
		}
	}
	e.Guarantee = next
	return nil
}

// confirmSyncStandbys records that commits wait for the chosen standbys, and that those standbys have all
// earlier commits.
func (e *edit) confirmSyncStandbys(c Command) error {
	g := e.Guarantee
	switch {
	case c.Expect == 0:
		return errMissingExpect
	case e.Operation.BarrierBegun():
		return fmt.Errorf("%s is under way", e.Operation.Kind.Indefinite())
	case g == nil || len(g.Standbys) == 0:
		return errors.New("no synchronous standby is chosen")
	case g.InForce:
		return nil
	}
	next := *g
	next.InForce, next.Suspended, next.Accepted = true, time.Time{}, ""
	next.Standbys = slices.Clone(g.Standbys)
	for i := range next.Standbys {
		// If a commit needs only some of the standbys, any one of them may be behind, so none gets a time
		// since which it has had every commit.
		if s := &next.Standbys[i]; next.Num < len(next.Standbys) {
			s.Since = time.Time{}
		} else if s.Since.IsZero() {
			s.Since = e.at
		}
	}
	e.Guarantee, e.Sync = &next, next.syncRecord()
	e.addEvent(Event{Kind: EventSynchronous, Backend: e.Primary, Detail: e.Sync.String(), Reason: c.Reason, Cause: c.Cause})
	if !g.Suspended.IsZero() {
		e.addEvent(Event{Kind: EventProtected, Backend: e.Primary, Detail: e.at.Sub(g.Suspended).Round(100 * time.Millisecond).String()})
	}
	return nil
}

// suspendAfterRebuild records that acknowledged commits may exist only on the primary after the synchronous
// standby b has been rebuilt. Its new data may lack commits that it confirmed earlier. While a change of the
// synchronous standbys is not in effect yet, this applies to any rebuilt standby.
func (e *edit) suspendAfterRebuild(b *Backend) {
	confirmedNothing := e.Guarantee.Enforced() && e.Guarantee.By(b.Name) == nil
	if e.Guarantee == nil || confirmedNothing {
		return
	}
	e.Guarantee = e.Guarantee.suspend(e.Epoch, e.at, b.Name)
}

// suspend returns a copy of g which records that the given standbys may lack acknowledged commits. The copy
// has the new ID id, and is not in effect until the primary's agent reports that ID.
func (g *Guarantee) suspend(id uint64, at time.Time, standbys ...string) *Guarantee {
	next := *g
	next.ID, next.InForce, next.Standbys = id, false, slices.Clone(next.Standbys)
	for _, name := range standbys {
		if by := next.By(name); by != nil {
			by.Since = time.Time{}
		}
	}
	if next.Suspended.IsZero() {
		next.Suspended = at
	}
	return &next
}

var errFailoverOff = errors.New("failover is off, so the primary cannot be replaced; run pgproxy failover on first")

// acceptLoss records an operator's command to promote b even though it may lack acknowledged commits. c.Override
// states that b is State.OnlyUpgraded, and ends its rebuild.
func (e *edit) acceptLoss(b *Backend, c Command) error {
	upgraded := c.Override && e.awaitsNewVersion(b)
	if upgraded {
		e.endRebuild(b, c)
	}
	disk := e.OnDisk(e.LastPrimary()) || e.OnDisk(b.Name)
	// A failover can also wait without failover.synchronous, for example because the standby has lost WAL.
	waits := e.Format >= Release110 && slices.ContainsFunc(e.Problems, Problem{Kind: ProblemNotReplaced, Backend: e.LastPrimary()}.Same)
	guardsCommits := e.Guarantee != nil || disk || e.MaxLoss > 0
	needsOperator := !b.Preference.Promotable() || waits || upgraded
	switch {
	case !guardsCommits && !needsOperator:
		return errors.New("failover.synchronous is off; use pgproxy detach to give up a lost server")
	case e.FailoverOff:
		return errFailoverOff
	case b.Name == e.LastPrimary():
		return fmt.Errorf("%s is the current or most recent primary", b.Name)
	case b.Rebuild || b.Status == StatusDetached:
		return fmt.Errorf("%s cannot be promoted (status: %s, needs a rebuild: %t)", b.Name, b.Status, b.Rebuild)
	case e.Primary != "" && e.Backend(e.Primary).Status != StatusDown && !slices.ContainsFunc(e.Problems, Problem{Kind: ProblemNotReplaced, Backend: e.Primary}.Same):
		return fmt.Errorf("%s is the primary and has not failed", e.Primary)
	case disk:
		return e.acceptDiskLoss(b, c)
	case e.alreadyAccepted(b.Name):
		return nil
	}
	e.recordAcceptedLoss(b.Name, c)
	return nil
}

// alreadyAccepted reports whether recordAcceptedLoss has recorded the given standby.
func (s *State) alreadyAccepted(standby string) bool {
	if s.Guarantee == nil {
		return s.Successor == standby
	}
	return s.Guarantee.Accepted == standby
}

func (e *edit) recordAcceptedLoss(standby string, c Command) {
	if e.Guarantee == nil {
		e.Successor = standby
	} else {
		next := *e.Guarantee
		next.Accepted = standby
		e.Guarantee = &next
	}
	e.addEvent(Event{Kind: EventLossAccepted, Backend: standby, Reason: c.Reason, Cause: c.Cause})
}

// hasAcceptedLossFor reports whether a pending promote --accept-loss names the backend.
func (s *State) hasAcceptedLossFor(backend string) bool {
	switch {
	case s.Successor == backend:
		return true
	case s.Guarantee != nil && s.Guarantee.Accepted == backend:
		return true
	case s.Disk == nil:
		return false
	}
	return s.Disk.Accepted == backend || s.Disk.Standby == backend
}

// withdrawAcceptedLoss cancels a pending promote --accept-loss.
func (e *edit) withdrawAcceptedLoss() {
	e.Successor = ""
	if e.Disk != nil {
		next := e.Disk.Withdraw()
		e.Disk = &next
	}
	if e.Guarantee != nil && e.Guarantee.Accepted != "" {
		next := *e.Guarantee
		next.Accepted = ""
		e.Guarantee = &next
	}
}

// resetGuarantee sets the synchronous standbys for a primary on a new timeline. A server that pgproxy
// promoted has the standbys that were chosen for it before the promotion. If again is true, the same server
// was promoted again by hand and still has its previous standbys. Until the standbys have caught up, only the
// new primary is known to have the earlier commits.
func (e *edit) resetGuarantee(again bool) {
	old := e.Guarantee
	if old == nil {
		return
	}
	chosen := &Chosen{Rule: old.Rule}
	if o := e.Operation; o != nil && o.Chosen != nil {
		chosen = o.Chosen
	} else if again {
		chosen.Num, chosen.Names = old.Num, old.Names()
	}
	e.Guarantee = chosen.nextGuarantee(nil, e.at)
	e.Guarantee.ID = e.Epoch + 1 // the epoch that the current command produces
	e.Guarantee.Token, e.Guarantee.Tokens, e.Guarantee.PlainNames = old.Token, old.Tokens, old.PlainNames
	if again && !old.Suspended.IsZero() {
		e.Guarantee.Suspended = old.Suspended
	}
	e.Sync = Sync{Method: chosen.Rule.Method, Num: max(1, chosen.Num)}
}

// Join merges two records of which standbys have the commits. The result is true for every commit that either
// s or o describes. It lists the standbys of both, with the lower Num. If one record describes asynchronous
// replication, the result is the other record.
func (s Sync) Join(o Sync) Sync {
	switch {
	case o.Method == SyncNone:
		return s
	case s.Method == SyncNone:
		return o
	}
	next := Sync{Method: o.Method, Num: min(s.Num, o.Num), Standbys: slices.Concat(s.Standbys, o.Standbys)}
	slices.Sort(next.Standbys)
	next.Standbys = slices.Compact(next.Standbys)
	if next.Listed = len(next.Standbys); next.Listed > next.Num {
		// Use ANY. With FIRST, a leader of the first release would assume that each listed standby has all
		// commits.
		next.Method = SyncAny
	}
	return next
}

// AtStake describes the acknowledged commits that may exist only on the primary, and that a failover could
// therefore lose. It returns "" if g is nil or there are no such commits.
func (g *Guarantee) AtStake(primary string) string {
	if g == nil || g.Suspended.IsZero() {
		return ""
	}
	return fmt.Sprintf("commits since %s UTC may exist only on %s", g.Suspended.UTC().Format(time.DateTime), primary)
}
