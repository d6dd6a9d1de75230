package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// SyncRule is failover.synchronous as the files of all members have it.
type SyncRule struct {
	Strict   bool       `json:"strict,omitempty"` // without enough standbys writes wait
	Method   SyncMethod `json:"method"`
	Standbys int        `json:"standbys"` // that have to confirm a commit
}

// Guarantee is what pgproxy has the commits of a primary wait for. It is never changed in place. What a failover goes by is
// State.Sync, which holds for the commits of before as well.
type Guarantee struct {
	Rule SyncRule `json:"rule"`
	// ID is the epoch of the entry that has chosen Standbys. By it the primary's agent reports that they are in force.
	ID       uint64         `json:"id"`
	Num      int            `json:"num,omitempty"`      // of Standbys that have to confirm a commit
	Standbys []GuaranteedBy `json:"standbys,omitempty"` // none: commits wait for nobody
	InForce  bool           `json:"in_force,omitempty"`
	// Suspended is since when commits have been acknowledged that may be on the primary alone; zero: there are none.
	Suspended time.Time `json:"suspended,omitzero"`
	// Accepted is the standby that an operator has ordered to take over although it may lack such commits.
	Accepted string `json:"accepted,omitempty"`
	// Token makes the standbys' application_names unique (StandbyName). It is empty before FourthRelease.
	Token string `json:"token,omitempty"`
	// Tokens replace Token for the backends that have had an impostor.
	Tokens map[string]string `json:"tokens,omitempty"`
	// PlainNames is set while the standbys change to those names, and may still confirm under the names of their backends.
	PlainNames bool `json:"plain_names,omitempty"`
}

// GuaranteedBy is a standby that commits wait for.
type GuaranteedBy struct {
	Backend string    `json:"backend"`
	Since   time.Time `json:"since,omitzero"` // that it has had all; zero: it has not yet, or others may confirm in its place
}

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

// Setting returns the value of synchronous_standby_names when this choice follows g, which may be nil.
func (c *Chosen) Setting(g *Guarantee) string { return c.follow(g, time.Time{}).Setting() }

// record returns what holds for each commit that was acknowledged while only this was in force.
func (g *Guarantee) record() Sync {
	names := slices.Sorted(slices.Values(g.Names()))
	return Sync{Method: g.Rule.Method, Num: g.Num, Standbys: names, Listed: len(names)}
}

// keeps reports whether what s says holds for the commits of g, too: nobody is known to have them, or all standbys of s confirm them.
func (g *Guarantee) keeps(s Sync) bool {
	all := g.Num == len(g.Standbys) && !slices.ContainsFunc(s.Standbys, func(name string) bool { return g.By(name) == nil })
	return s.Method != SyncNone && (all || len(s.Standbys) == 0)
}

// By returns how a standby takes part, or nil.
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

// NotDown counts the synchronous standbys of those names that may confirm a commit. A primary goes on showing one whose host is
// lost, for a minute (wal_sender_timeout).
func (s *State) NotDown(standbys []string) (n int) {
	for _, name := range standbys {
		if b := s.Backend(name); b == nil || b.Status != StatusDown {
			n++
		}
	}
	return n
}

// Chosen is what a leader wants commits to wait for.
type Chosen struct {
	Rule  SyncRule `json:"rule"`
	Num   int      `json:"num,omitempty"`
	Names []string `json:"names,omitempty"` // of backends; none: commits wait for nobody
}

// Is reports whether g has chosen the same.
func (c *Chosen) Is(g *Guarantee) bool {
	return g != nil && c.Rule == g.Rule && c.Num == g.Num && slices.Equal(c.Names, g.Names())
}

// String returns it for logs: "first 1 of [h2]", "nobody".
func (c *Chosen) String() string {
	if len(c.Names) == 0 {
		return "nobody"
	}
	return fmt.Sprintf("%s %d of %v", c.Rule.Method, c.Num, c.Names)
}

// follow returns the Guarantee after another choice. What is in force goes on to be so where only the rule has changed.
func (c *Chosen) follow(g *Guarantee, at time.Time) *Guarantee {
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
		return fmt.Errorf("%d of %d standbys", c.Num, len(c.Names))
	}
	for i, name := range c.Names {
		if e.Backend(name) == nil || name == primary || slices.Contains(c.Names[:i], name) {
			return fmt.Errorf("commits of %s cannot wait for %q", primary, name)
		}
	}
	return nil
}

// guarantee has the primary's commits wait for other standbys. Until these are in force, the State holds both: who has confirmed a
// commit is one of the old ones or one of the new ones.
func (e *edit) guarantee(c Command) error {
	switch {
	case e.Operation.BarrierBegun():
		return fmt.Errorf("a %s is under way", e.Operation.Kind)
	case c.Chosen == nil && e.Guarantee == nil:
		return nil
	case c.Chosen == nil:
		e.Guarantee = nil
		e.addEvent(Event{Kind: EventSynchronous, Backend: e.Primary, Detail: "synchronous_standby_names is its operator's", Reason: c.Reason})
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
	next := c.Chosen.follow(e.Guarantee, e.at)
	if e.Guarantee == nil { // what was committed until it is in force may be on the primary alone
		next.Suspended = e.at
	}
	if len(next.Standbys) > 0 && !next.InForce && !next.keeps(e.Sync) {
		e.Sync = e.Sync.Join(next.record())
	}
	kind := EventSynchronous
	if len(next.Standbys) == 0 {
		kind = EventUnprotected
	}
	e.addEvent(Event{Kind: kind, Backend: e.Primary, Detail: "commits are to wait for " + c.Chosen.String(), Reason: c.Reason})
	if next.ID == 0 {
		next.ID = e.Epoch
	}
	for i := range e.Backends {
		b := &e.Backends[i]
		was, is := e.Guarantee.By(b.Name) != nil, next.By(b.Name) != nil
		if was != is || is && e.Guarantee.Rule.Method != next.Rule.Method {
			b.Listed = e.at
		}
	}
	e.Guarantee = next
	return nil
}

// inForce notes that commits wait for the standbys that were chosen last, and that these have all that was acknowledged before.
func (e *edit) inForce(c Command) error {
	g := e.Guarantee
	switch {
	case c.Expect == 0:
		return errExpect
	case e.Operation.BarrierBegun():
		return fmt.Errorf("a %s is under way", e.Operation.Kind)
	case g == nil || len(g.Standbys) == 0:
		return errors.New("commits wait for nobody")
	case g.InForce:
		return nil
	}
	next := *g
	next.InForce, next.Suspended, next.Accepted = true, time.Time{}, ""
	next.Standbys = slices.Clone(g.Standbys)
	for i := range next.Standbys {
		if s := &next.Standbys[i]; next.Num < len(next.Standbys) { // any one of them may be behind
			s.Since = time.Time{}
		} else if s.Since.IsZero() {
			s.Since = e.at
		}
	}
	e.Guarantee, e.Sync = &next, next.record()
	e.addEvent(Event{Kind: EventSynchronous, Backend: e.Primary, Detail: e.Sync.String(), Reason: c.Reason})
	if !g.Suspended.IsZero() {
		e.addEvent(Event{Kind: EventProtected, Backend: e.Primary, Detail: e.at.Sub(g.Suspended).Round(100 * time.Millisecond).String()})
	}
	return nil
}

// copied notes that a standby has another's data, and may have yet to get what it had confirmed before. While the standbys are
// changed that may be any.
func (e *edit) copied(b *Backend) {
	if e.Guarantee == nil || e.Guarantee.InForce && e.Guarantee.By(b.Name) == nil {
		return
	}
	e.Guarantee = e.Guarantee.suspend(e.Epoch, e.at, b.Name)
}

// suspend returns the Guarantee when those standbys may lack acknowledged commits. It has to come into force again under a new ID.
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

// acceptLoss has a standby take over that may lack what was acknowledged.
func (e *edit) acceptLoss(b *Backend, c Command) error {
	disk := e.OnDisk(e.LastPrimary()) || e.OnDisk(b.Name)
	switch {
	case e.Guarantee == nil && !disk:
		return errors.New("failover.synchronous is off: detach gives up a lost server")
	case e.FailoverOff:
		return errors.New("failover is off, and nobody takes the primary's place: pgproxy failover on")
	case b.Name == e.LastPrimary():
		return fmt.Errorf("%s is or was the primary", b.Name)
	case b.Rebuild || b.Status == StatusDetached:
		return fmt.Errorf("%s cannot be promoted: %s, rebuild %t", b.Name, b.Status, b.Rebuild)
	case e.Primary != "" && e.Backend(e.Primary).Status != StatusDown && !slices.ContainsFunc(e.Problems, Problem{Kind: ProblemNotReplaced, Backend: e.Primary}.Same):
		return fmt.Errorf("%s is the primary, and works", e.Primary)
	case disk:
		return e.acceptDisk(b, c)
	case e.Guarantee.Accepted == b.Name:
		return nil
	}
	next := *e.Guarantee
	next.Accepted = b.Name
	e.Guarantee = &next
	e.addEvent(Event{Kind: EventLossAccepted, Backend: b.Name, Reason: c.Reason})
	return nil
}

// withdrawLoss ends the order to do without what only a lost primary has.
func (e *edit) withdrawLoss() {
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

// guaranteeNext has the Guarantee of a new timeline begin. The server of a new primary has had the setting since before it was
// promoted, and one that was promoted again by hand has it still. It alone is known to have what was acknowledged before, until its
// standbys have all of that, too.
func (e *edit) guaranteeNext(again bool) {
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
	e.Guarantee = chosen.follow(nil, e.at)
	e.Guarantee.ID = e.Epoch + 1 // of this entry
	e.Guarantee.Token, e.Guarantee.Tokens, e.Guarantee.PlainNames = old.Token, old.Tokens, old.PlainNames
	if again && !old.Suspended.IsZero() {
		e.Guarantee.Suspended = old.Suspended
	}
	e.Sync = Sync{Method: chosen.Rule.Method, Num: max(1, chosen.Num)}
}

// Join returns what holds for commits of which some are as s says, and some as o says.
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
		next.Method = SyncAny // of FIRST, members of the first release take any one for complete
	}
	return next
}

// AtStake says what a failover would lose while the guarantee is suspended; "" nothing.
func (g *Guarantee) AtStake(primary string) string {
	if g == nil || g.Suspended.IsZero() {
		return ""
	}
	return fmt.Sprintf("what was committed since %s UTC may be on %s alone", g.Suspended.UTC().Format(time.DateTime), primary)
}
