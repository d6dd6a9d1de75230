package core

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/signalsql"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
)

// fakeEnv is an Env that scripts control.
type fakeEnv struct {
	adjust func(*lb.Verdict) // changes each verdict; may be nil

	fakePreparation
	sentErrors int
	inFlight   bool // the core has reported writes in flight
	classifier *lb.Classifier
	catalog    *lb.Catalog
	scratch    lb.Scratch
	choose     string
	confirms   bool
	listens    bool
	reading    bool // the catalog is being read
	longWait   bool
	allWrites  bool
	awaited    bool   // other sessions are waiting for connections
	suspects   bool   // no statement is proven to be clean
	proof      uint64 // Sharing.Proof
	schema     uint64 // Sharing.Schema
	traits     lb.Traits
	samples    *cluster.Samples
	mark       uint64
	written    uint64
	elsewhere  uint64 // round of the last write to tables that no statement reads
	altered    uint64 // round of the last schema change
	roles      uint64 // SchemaRound
	bound      *lb.Verdict
	isolation  string // default_transaction_isolation of the role
	clockOff   bool
	noLastVal  bool   // NoteNoLastValue was called
	readings   uint64 // number of catalog reads
	now        time.Duration
	txBegan    time.Duration
	events     []string

	absent      bool // there is no primary
	snapshots   bool // read-only REPEATABLE READ transactions start on the primary
	emptyCustom bool // EmptyByDefault
	vacating    bool
	counts      bool // CountRead is an event
	signals     bool // every process ID in a signal belongs to a session

	readOnlyStandby bool   // only the standby has default_transaction_read_only
	snapshotOn      string // the server that has every snapshot

	synchronous  bool
	eventual     bool               // balance.consistency is eventual
	hosts        lb.HostDifferences // of the standbys
	leavesServer bool

	untilWrite    bool
	readsAlone    bool // DefaultsToReadCommitted
	unopened      int  // transactions that ended unopened
	stayed, moved int  // transactions that may write, by how they left the standby
}

func (e *fakeEnv) wrote([]lb.Tables) { e.event("wrote") }

func (e *fakeEnv) lastWrite(t lb.Tables) uint64 {
	switch {
	case e.allWrites:
		return max(e.mark+1, e.written)
	case !t.Known:
		return max(e.written, e.elsewhere, e.altered)
	case t.Schema && len(t.Buckets) == 0:
		return e.altered
	}
	return max(e.written, e.altered)
}

func (e *fakeEnv) set(t *testing.T, key, value string) {
	s := *e.samples
	number := func() uint64 {
		n, err := strconv.ParseUint(value, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	switch key {
	case "read-only-standby":
		e.readOnlyStandby = value == "on"
	case "snapshot-on":
		e.snapshotOn = value
	case "synchronous":
		e.synchronous = true
	case "eventual":
		e.eventual = true
	case "zone-differs": // on h2
		zones := map[string]cluster.HostItem{strings.ToLower(value): {Kind: cluster.ItemZone, Name: value}}
		e.hosts = lb.HostDifferences{"h2": {Zones: zones}}
	case "leaves-server":
		e.leavesServer = value == "on"
	case "until-write":
		e.untilWrite = true
	case "reads-alone":
		e.untilWrite, e.readsAlone = true, true
	case "constants":
		e.constants = true
	case "by-key":
		e.terms.ByKey = true
	case "now":
		e.now = time.Duration(number()) * time.Millisecond
	case "absent":
		e.absent = value == "on"
	case "snapshots-on-primary":
		e.snapshots = true
	case "empty-custom":
		e.emptyCustom = true
	case "vacating":
		e.vacating = value == "on"
	case "counts":
		e.counts = true
	case "signals":
		e.signals = true
	case "confirms":
		e.confirms = true
	case "reading":
		e.reading = value == "on"
	case "awaited":
		e.awaited = value == "on"
	case "typed":
		e.traits.TypesByPath = true
	case "proof":
		e.proof = number()
	case "prepare": // pool.prepare applies, with this PrepareTerms.Period
		e.proof, e.prepareMode, e.terms = 1, PrepareOn, PrepareTerms{Proof: 1, Period: uint32(number())}
	case "clock-off":
		e.clockOff = true
	case "isolation":
		e.isolation = strings.ReplaceAll(value, "-", " ")
	case "long-wait":
		e.longWait = true
	case "volatile":
		e.catalog = lbtest.Catalog(lbtest.Schema{Tables: []string{"t"}, Functions: []lbtest.Function{{Name: value, Volatile: true}}})
	case "listens":
		e.listens = true
	case "choose":
		e.choose = value
	case "mark":
		e.mark = number()
	case "round":
		s.Round = number()
	case "lsn":
		s.LSN = cluster.LSN(number())
	case "written": // sampling round that includes other sessions' last write
		e.written = number()
	case "written-elsewhere": // a write to tables that the script does not read
		e.elsewhere = number()
	case "altered": // a schema change by another session
		e.altered = number()
	case "roles":
		e.roles = number()
	case "commits": // the standby has the commits of the current round, but not all its WAL
		s.Replayed = []cluster.Replayed{{Backend: value, Timeline: s.Timeline, CommitRound: s.Round}}
	case "all-writes":
		e.allWrites = true
	case "in-flight":
		e.written = InFlight
	case "timeline":
		s.Timeline = uint32(number())
	default:
		r := cluster.Replayed{Backend: key, Timeline: s.Timeline, LSN: cluster.LSN(number())}
		if r.LSN >= s.LSN {
			r.Round = s.Round
		}
		s.Replayed = []cluster.Replayed{r}
	}
	e.samples = &s
}

func (e *fakeEnv) event(format string, args ...any) {
	e.events = append(e.events, fmt.Sprintf(format, args...))
}

func (e *fakeEnv) Classify(sql []byte) *lb.Verdict {
	if e.suspects {
		w := *e.classifier.Classify(e.catalog, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}, sql, &e.scratch)
		w.Clean = false
		return &w
	}
	v := e.classifier.Classify(e.catalog, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}, sql, &e.scratch)
	v = prove(v.UnderIsolation(e.isolation, sql), strings.Join(strings.Fields(string(lb.WithoutComments(sql))), " "))
	if e.adjust != nil {
		e.adjust(v)
	}
	return v
}

// prove adds proofs to a verdict, based on naming conventions. The table "numbered" has a sequence. The
// functions "unproven" and "asks" may leave session state, "sets_zone" changes TimeZone for its transaction,
// and "newer" caches plans.
func prove(v *lb.Verdict, sql string) *lb.Verdict {
	w := *v
	has := func(words ...string) bool {
		return slices.ContainsFunc(words, func(word string) bool { return strings.Contains(strings.ToLower(sql), word) })
	}
	w.Clean = !has("unproven", "asks")
	w.Asks = has("asks")
	if w.Asks {
		w.AskedSettings = []string{"app.tenant"}
		switch {
		case has("asks_path"):
			w.AskedSettings = []string{"search_path"}
		case has("asks_roles"):
			w.AskedSettings = []string{"role", "session_authorization"}
		case has("asks_replica"):
			w.AskedSettings = []string{"session_replication_role"}
		}
	}
	w.MovesMeaning, w.NoPlans = has("sets_zone"), !has("newer")
	w.NoNextval = !has("nextval", "numbered")
	w.NoCurrval = !has("currval", "lastval")
	w.Reads.Known, w.Writes.Known = true, true
	if has(" from ") {
		w.Reads.Buckets = []uint16{0}
	}
	w.Clock = has("now()", "now ( )")
	w.Untyped = false
	return &w
}

func (e *fakeEnv) Synchronous() bool { return e.synchronous }

func (*fakeEnv) PrimaryHidesWarnings() bool { return false }

func (e *fakeEnv) Sharing() Sharing {
	return Sharing{Proof: e.proof, Schema: e.schema, Traits: e.traits, HostsDiffer: e.hosts != nil}
}
func (e *fakeEnv) HostDifferences() lb.HostDifferences   { return e.hosts }
func (e *fakeEnv) LeavesServer(lb.HostData, string) bool { return e.leavesServer }
func (e *fakeEnv) HasWaiters(Slot) bool                  { return e.awaited }

func (e *fakeEnv) SetConfig(sql []byte) ([]lb.ConfigChange, bool) {
	return lb.SetConfig(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
}

func (*fakeEnv) Assignments(sql []byte) []lb.Assignment {
	return lb.Assignments(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
}

func (*fakeEnv) SettingsRead(sql []byte) ([]lb.SettingRead, bool) {
	return lb.SettingsRead(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true})
}

func (e *fakeEnv) SchemaRound() uint64                { return e.roles }
func (e *fakeEnv) EmptyByDefault(string, string) bool { return e.emptyCustom }

func (e *fakeEnv) SharesReadOnlyDefault(string, bool) bool { return !e.readOnlyStandby }
func (e *fakeEnv) AvoidStandby(standby string)             { e.event("avoids %s", standby) }

func (e *fakeEnv) SnapshotServer(string) string  { return e.snapshotOn }
func (*fakeEnv) BackendIndex(backend string) int { return int(backend[1] - '1') }

func (e *fakeEnv) NoteExport(id, backend string) bool {
	e.event("%s has exported %s", backend, id)
	return e.snapshotOn == "" || e.snapshotOn == backend
}

func (e *fakeEnv) PrimaryAbsent() bool      { return e.absent }
func (e *fakeEnv) BalancesSnapshots() bool  { return !e.snapshots || e.absent }
func (*fakeEnv) WhyPrimary() routing.Reason { return routing.NoStandby }

func (e *fakeEnv) Readers() (names []string) {
	for _, r := range e.samples.Replayed {
		names = append(names, r.Backend)
	}
	return names
}

func (e *fakeEnv) CountRead(read, _ *lb.Verdict, route, _ routing.Reason) {
	if e.counts {
		e.event("counts %s: %s", read.Summary, route.Meaning())
	}
}

func (e *fakeEnv) CountConflict(standby string) { e.event("counts a conflict on %s", standby) }
func (e *fakeEnv) StandbyDamaged(backend, message string) {
	e.event("%s is damaged: %s", backend, message)
}
func (e *fakeEnv) PrimaryDamaged(message string) { e.event("the primary is damaged: %s", message) }
func (e *fakeEnv) Vacate(sql []byte, _ [][]byte) { e.event("vacates for %s", sql) }
func (e *fakeEnv) Vacating() bool                { return e.vacating }

func (e *fakeEnv) FindSignalTarget(_ signalsql.Call, found func(*signalsql.Target, func())) {
	if !e.signals {
		found(nil, nil)
		return
	}
	found(&signalsql.Target{}, func() { e.event("delivers the signal") })
}

func (e *fakeEnv) CheckReadOnly(sql []byte) ReadOnlyCheck {
	switch {
	case e.reading:
		return ReadOnlyPending
	case e.Classify(sql).StaysReadOnly(sql, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}):
		return ReadOnlyProven
	}
	return ReadOnlyUnproven
}

func (e *fakeEnv) ReadsFollowWrites() bool { return !e.eventual }

func (*fakeEnv) Yield() bool { return false }

func (e *fakeEnv) Show(name string) string                    { return "SELECT rows of " + name }
func (e *fakeEnv) Choose(string, lb.Target) string            { return e.choose }
func (e *fakeEnv) Samples() *cluster.Samples                  { return e.samples }
func (e *fakeEnv) Mark() uint64                               { return e.mark }
func (e *fakeEnv) RequestSample(string, uint64)               { e.event("asks for a sample") }
func (e *fakeEnv) MonotonicReads() bool                       { return e.confirms }
func (e *fakeEnv) ReadsOwnWrites() bool                       { return !e.eventual }
func (e *fakeEnv) ReadsAllWrites() bool                       { return e.allWrites }
func (e *fakeEnv) LongPoolWait(string) bool                   { return e.longWait }
func (e *fakeEnv) KeepsListening() bool                       { return e.listens }
func (e *fakeEnv) ParameterStatus(Slot, []byte, []byte, bool) {}
func (e *fakeEnv) DenyOnStandby(sql []byte)                   { e.event("denies on standbys: %s", sql) }
func (e *fakeEnv) CatalogReads() uint64                       { return e.readings }
func (e *fakeEnv) CatalogChanged([]byte)                      { e.event("catalog changed") }
func (e *fakeEnv) NoteWrites(tables []lb.Tables)              { e.wrote(tables) }
func (e *fakeEnv) NotePrimaryOnly(v *lb.Verdict)              { e.bound = v }
func (e *fakeEnv) IsPrimaryOnly(v *lb.Verdict) bool           { return e.bound != nil }
func (e *fakeEnv) NoteNoLastValue(*lb.Verdict)                { e.noLastVal = true }
func (e *fakeEnv) HasNoLastValue(*lb.Verdict) bool            { return e.noLastVal }
func (e *fakeEnv) ClockOff(string) bool                       { return e.clockOff }
func (e *fakeEnv) SetWritesInFlight(t []lb.Tables)            { e.inFlight = len(t) > 0 }
func (e *fakeEnv) LastWrite(t lb.Tables) uint64               { return e.lastWrite(t) }
func (e *fakeEnv) Completed(Slot, []byte)                     {}
func (e *fakeEnv) SuspectPrimary()                            {}
func (e *fakeEnv) Failed(Slot, bool)                          {}
func (e *fakeEnv) SentError()                                 { e.sentErrors++ }
func (e *fakeEnv) Routed(Slot)                                {}
func (e *fakeEnv) Answered(Slot)                              {}
