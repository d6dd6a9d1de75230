package simulation

import (
	"fmt"
	"math/big"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

const (
	siteStartWait  = 20 * time.Second
	siteSilence    = 2 * time.Second
	siteFenceDelay = 5 * time.Second
)

// mistake is a deliberate bug in the use of package takeover. Each belongs to one story of a split brain.
type mistake string

const (
	noMistake            mistake = ""
	voteWithoutAsking    mistake = "a starting member votes without asking"
	idleWitnessVouches   mistake = "a witness without a lease ends the wait of a booted site"
	shortWaitForSite     mistake = "a starting site waits only start_wait for the other"
	ignoreSplit          mistake = "two clusters that meet keep writing"
	alwaysRejoin         mistake = "a member of an older cluster always rejoins"
	neverRejoin          mistake = "a lost host never rejoins"
	compareClocks        mistake = "the time of a takeover is read on the wrong clock"
	trustOwnLog          mistake = "a member trusts its own log about its vote"
	ignoreContinuation   mistake = "takeover forgets that the primary may have continued"
	ignoreMajority       mistake = "takeover forgets that the other two were a majority"
	appliedEntriesOnly   mistake = "a takeover omits the entries that are not known to be committed"
	primaryHandsBack     mistake = "the primary's member hands back its vote"
	standbyContinues     mistake = "the standby continues too"
	continueAfterStart   mistake = "the primary continues without having met its partner"
	fenceAfterStart      mistake = "a host fences without having met its partner"
	fenceWithoutDelay    mistake = "the standby fences as early as the primary"
	continueUnconfirmed  mistake = "a host takes over although fencing failed"
	delayBeforeDevice    mistake = "the delay begins before the device is reached"
	brokenHostFences     mistake = "a host with a broken disk fences"
	fenceOverloaded      mistake = "an overloaded partner counts as lost"
	fenceWorkingPrimary  mistake = "the standby fences a working primary"
	overloadedHostFences mistake = "an overloaded host takes its own slowness for its partner's"
	unpluggedHostFences  mistake = "a host without a carrier fences"
)

// site is one run of the takeover model: two servers with synchronous replication, and possibly a witness.
type site struct {
	rng         *rand.Rand
	mistake     mistake
	mode        takeover.Mode
	now         time.Duration
	hosts       []*siteHost
	cut         map[string]bool // hosts whose link is cut
	switchDown  bool            // the fence devices are unreachable
	deviceTime  time.Duration   // how long a fence device needs
	singleFault bool            // the run has only one fault, so writes must resume
	// careless is true if operators take over, and fence devices confirm, while the other host is running.
	careless bool
	// excused is true after an event that the manual names as a cause of two primaries.
	excused        bool
	acked, givenUp big.Int // sets of commits
	commits, ids   int
	count          map[string]int
	violation      error
}

// siteHost is a host with its member and its server. siteLog and data survive a loss of power.
type siteHost struct {
	name   string
	offset time.Duration // error of the host's clock
	siteLog
	applied   *cluster.State // the state without the last entry
	lastEntry time.Duration
	split     bool
	data      big.Int

	up, voting, paired bool
	booted             bool // the member has not voted since the host had power
	started            time.Duration
	ailment            ailment
	watch              takeover.Watch
	fencing            time.Duration // time until the device has switched off the partner, or 0
	answers            map[string]takeover.Answer
}

// siteLog is the result of a Raft log.
type siteLog struct {
	cluster string
	index   int
	state   *cluster.State
	voters  []string
}

func newSite(seed uint64, m mistake) *site {
	s := &site{rng: rand.New(rand.NewPCG(seed, 50)), mistake: m, cut: map[string]bool{}, count: map[string]int{}}
	names := []string{"h1", "h2"}
	if s.mode = []takeover.Mode{takeover.Wait, takeover.PrimaryContinues, takeover.Fence, ""}[s.rng.IntN(4)]; s.mode == "" {
		s.mode, names = takeover.Wait, append(names, "w")
	}
	s.careless = s.rng.IntN(4) == 0
	s.deviceTime, s.singleFault = time.Duration(1+s.rng.IntN(3))*time.Second, s.mode != takeover.Wait && s.rng.IntN(3) == 0
	state := &cluster.State{
		Format: cluster.Format, Primary: "h1",
		Backends: []cluster.Backend{{Name: "h1", Agent: "h1", Status: cluster.StatusUp}, {Name: "h2", Agent: "h2", Status: cluster.StatusUp}},
		Guarantee: &cluster.Guarantee{
			Rule: cluster.SyncRule{Strict: s.rng.IntN(2) == 0 && !s.singleFault, Standbys: 1}, Num: 1, InForce: true, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}},
		},
	}
	if len(names) == 3 && seed%2 == 1 {
		state.Sites = map[string]string{"h1": "east", "w": "east", "h2": "west"}
	}
	for _, name := range names {
		s.hosts = append(s.hosts, &siteHost{
			name: name, offset: time.Duration(s.rng.IntN(7200)) * time.Second, applied: state, up: true, voting: true,
			siteLog: siteLog{cluster: "0", state: state, voters: names}, answers: map[string]takeover.Answer{},
		})
	}
	return s
}

// run simulates faults and takeovers, and returns the first violation of a rule.
func (s *site) run() error {
	if s.singleFault {
		return s.runSingleFault()
	}
	s.advance(150 * time.Second)
	return s.violation
}

func (s *site) advance(d time.Duration) {
	for end := s.now + d; s.now < end && s.violation == nil; s.now += time.Second {
		if !s.singleFault && s.rng.IntN(4) == 0 {
			s.disturb(s.hosts[s.rng.IntN(len(s.hosts))])
		}
		for _, h := range s.hosts {
			s.meet(h)
		}
		s.serve()
		s.actAlone()
	}
}

func (s *site) fail(format string, args ...any) {
	if s.violation == nil {
		s.violation = fmt.Errorf("at %v in mode %s: %s", s.now, s.mode, fmt.Sprintf(format, args...))
	}
}

func (s *site) clock(h *siteHost) time.Time { return time.Unix(1e9, 0).Add(s.now + h.offset) }

// reached returns the other running hosts that h can reach.
func (s *site) reached(h *siteHost) []*siteHost {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(o *siteHost) bool { return o == h || !o.up || s.cut[o.name] || s.cut[h.name] })
}

func (s *site) disturb(h *siteHost) {
	switch n := s.rng.IntN(11); {
	case !h.up:
		h.up, h.voting, h.paired, h.started, h.ailment, h.answers = true, false, false, s.now, healthy, map[string]takeover.Answer{}
	case n < 2:
		h.up, h.booted = false, true
	case n < 3:
		s.stopInOrder(h)
	case n < 5:
		s.cut[h.name] = !s.cut[h.name]
	case n < 6:
		clear(s.cut)
	case n < 7:
		s.switchOver(h)
	case n < 8 && s.mode != takeover.Wait:
		h.ailment = []ailment{healthy, brokenDisk, brokenDataDir, overloaded, losesPackets}[s.rng.IntN(5)]
	default:
		s.orderTakeover(h)
	}
}

func (s *site) situation(h *siteHost) takeover.Situation {
	v := takeover.Situation{Member: h.name, State: h.state, Voters: h.voters, Paired: h.paired, Mode: s.mode, DiskFailed: h.ailment.diskFailed()}
	v.NoCarrier, v.Unreachable = h.ailment == unplugged, h.ailment == unplugged
	if s.mistake == appliedEntriesOnly {
		v.State = h.applied
	}
	return v
}

// orderTakeover lets an operator run takeover on h, with --accept-loss only if the command requires it.
func (s *site) orderTakeover(h *siteHost) {
	if h.name == "w" || h.cluster == "" || len(s.reached(h)) > 0 || s.majority(h) != nil {
		return
	}
	for _, o := range s.hosts {
		switch {
		case o == h:
		case o.name == "w" && o.up && o.state.HasSites(): // the witness may outlast the servers of its site
		case o.up && s.careless:
			s.excused = true
		default:
			// Without a running witness, a site is also safe if only its services were stopped.
			o.up, o.booted = false, o.booted || !o.state.HasSites() || s.host("w").up
		}
	}
	v := s.situation(h)
	switch s.mistake {
	case trustOwnLog:
		v.Paired = true
	case ignoreContinuation:
		v.Mode = takeover.Wait
	case ignoreMajority:
		v.Voters = []string{h.name}
	default:
	}
	t := cluster.Takeover{Manual: true, LossAccepted: v.Loss() != ""}
	if t.LossAccepted {
		s.givenUp.Or(&s.givenUp, new(big.Int).AndNot(&s.acked, &h.data))
		s.count["loss accepted"]++
	} else {
		s.count["takeover without loss"]++
	}
	// A member cannot know of a takeover that an operator has ordered on another host since it last met that
	// host. The manual therefore forbids a second takeover from an outdated host.
	for _, o := range s.hosts {
		if r := takeover.Meet(s.identity(h), s.identity(o)); !t.LossAccepted && o.cluster != "" && r != takeover.Same && r != takeover.Supersedes {
			s.excused = s.excused || slices.ContainsFunc(o.state.Takeovers, func(t cluster.Takeover) bool { return t.Manual })
		}
	}
	s.takeOver(h, t)
}

func (s *site) takeOver(h *siteHost, t cluster.Takeover) {
	s.ids++
	v := s.situation(h)
	t.From, t.To, t.Member, t.Strict = h.cluster, fmt.Sprint(s.ids), h.name, v.Strict()
	t.Off = slices.DeleteFunc([]string{"h1", "h2"}, func(name string) bool { return name == h.name })
	next, err := cluster.Apply(*v.State, cluster.Command{Kind: cluster.KindTakeover, At: s.clock(h), Takeover: &t})
	if err != nil {
		s.fail("%v", err)
	}
	h.siteLog = siteLog{cluster: t.To, index: h.index + 1, state: &next, voters: []string{h.name}}
	h.watch = takeover.Watch{}
	h.applied, h.voting, h.booted, h.split, h.lastEntry = h.state, true, false, false, s.now
}

// identity returns what h tells other members. The members of one cluster are assumed to agree on the time, so
// the times of the takeovers are moved to h's clock.
func (s *site) identity(h *siteHost) takeover.Identity {
	id := takeover.Identity{
		Cluster: h.cluster, Takeovers: slices.Clone(h.state.Takeovers), Needs: takeover.Needed(h.voters), Now: s.clock(h), Idle: s.now - h.lastEntry,
	}
	for i, t := range id.Takeovers {
		id.Takeovers[i].At = t.At.Add(h.offset - s.host(t.Member).offset)
	}
	return id
}

func (s *site) host(name string) *siteHost {
	return s.hosts[slices.IndexFunc(s.hosts, func(h *siteHost) bool { return h.name == name })]
}

// meet compares the identity of h with those of the hosts that it reaches.
func (s *site) meet(h *siteHost) {
	if !h.up || h.cluster == "" {
		return
	}
	for _, o := range s.reached(h) {
		relation := takeover.Unrelated
		if own, other := s.identity(h), s.identity(o); o.cluster != "" {
			if s.mistake == compareClocks {
				other.Now = own.Now
			}
			relation = takeover.Meet(own, other)
		}
		switch {
		case relation == takeover.Split && s.mistake == alwaysRejoin && len(h.state.Takeovers) < len(o.state.Takeovers):
			relation = takeover.Superseded
		case relation == takeover.Split && s.mistake == ignoreSplit:
			relation = takeover.Unrelated
		case relation == takeover.Superseded && s.mistake == neverRejoin:
			relation = takeover.Split
		}
		h.answers[o.name] = takeover.Answer{Relation: relation, Voting: o.voting, IdleWitness: o.name == "w" && !s.leased(o) && s.mistake != idleWitnessVouches}
		if relation == takeover.Superseded {
			s.rejoin(h, o)
			return
		}
		if relation == takeover.Split {
			h.split = true
			s.count["split"]++
			if !s.excused {
				s.fail("%s and %s have split although all operators followed the manual", h.name, o.name)
			}
		}
	}
	if !h.voting {
		s.considerVoting(h)
	}
}

func (s *site) considerVoting(h *siteHost) {
	candidates := slices.DeleteFunc([]string{"h1", "h2"}, func(name string) bool { return name == h.name })
	waited := s.now - h.started
	start := takeover.Start{Member: h.name, Candidates: candidates, Voters: h.voters, Answers: h.answers, State: h.state, Booted: h.booted, Wait: siteStartWait}
	h.voting = s.mistake == voteWithoutAsking || start.MayVote(waited) || s.mistake == shortWaitForSite && waited >= siteStartWait
	_, heardWest := h.answers["h2"]
	awaitsWest := (h.booted || slices.Contains(h.voters, "h2")) && h.state.MemberSite(h.name) == "east" && !heardWest
	if h.booted = h.booted && !h.voting; awaitsWest {
		if waited == siteStartWait && !h.voting {
			s.count["site awaited"]++
		}
		return
	}
	// The old cluster can resume if the host that took over stays unreachable for start_wait. Two voters cannot
	// if that host is one of them.
	if waited >= siteStartWait && slices.ContainsFunc(s.hosts, func(o *siteHost) bool {
		return o.cluster != h.cluster && (len(h.voters) != 2 || o.name != "w" && !slices.Contains(h.voters, o.name))
	}) {
		s.excused = true
	}
}

// leased reports whether h belongs to a majority.
func (s *site) leased(h *siteHost) bool {
	return slices.ContainsFunc(s.hosts, func(leader *siteHost) bool { return slices.Contains(s.majority(leader), h) })
}

// rejoin makes h discard its cluster in favor of that of o.
func (s *site) rejoin(h, o *siteHost) {
	s.count["rejoin"]++
	kept := new(big.Int).Set(&s.givenUp)
	for _, other := range s.hosts {
		if other != h {
			kept.Or(kept, &other.data)
		}
	}
	if only := new(big.Int).And(&h.data, &s.acked); only.AndNot(only, kept).Sign() != 0 {
		s.fail("%s discards acknowledged commits without an operator when it meets %s", h.name, o.name)
	}
	h.siteLog, h.paired, h.voting, h.booted, h.split = siteLog{state: &cluster.State{}}, false, true, false, false
}
