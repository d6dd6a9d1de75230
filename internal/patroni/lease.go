package patroni

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/suspend"
)

const (
	// margin is subtracted from the time that the leader key is known to last. It covers clock drift and the
	// duration of Patroni's own loop.
	margin = 2 * time.Second
	// minLease is the shortest lease that polling can renew reliably.
	minLease = time.Second
	// maxRequestTimeout limits every request but a poll that follows a slow one. Patroni's own query for a response times out after 2 s.
	maxRequestTimeout = 3 * time.Second
)

// server holds what the Patroni of one backend has said.
type server struct {
	url     string
	sent    suspend.Instant // when the last finished request was sent; zero if none has finished
	err     error           // error of that request
	status  status          // last response
	claimed suspend.Instant // when the last request that got status 200 was sent; zero if it was withdrawn

	// Each run of Patroni's loop reads the store, which updates status.LastSeen, and then renews the key.
	readAfter  time.Time // the store was last read after this time; zero if unknown
	readBefore time.Time // when the request that first showed status.LastSeen was sent
	renewed    time.Time // the key was renewed after this time; zero if unknown
}

func (s *server) responds() bool { return !s.sent.IsZero() && s.err == nil }

// lease is the permission to use a backend as the primary.
type lease struct {
	from  suspend.Instant
	until time.Time
}

// knowledge holds all that this member has heard from Patroni. Its methods read no clock.
type knowledge struct {
	stored
	servers map[string]*server // by backend name
	// earlier limits the lease until earlierUntil, because the leader key keeps its old ttl until it is renewed.
	earlier      timers
	earlierUntil time.Time
	lastPause    lease  // result of pause after the last request
	configured   timers // failover.patroni.timers
	leaderSeen   bool   // a member has responded with status 200
	standby      bool   // the last leader was that of a standby cluster
}

// requestTimeout returns the timeout of a request. It is short enough that a lease survives one lost request.
func (k *knowledge) requestTimeout() time.Duration {
	if length := k.currentTimers().lease(); length > 0 {
		return min(length/3, maxRequestTimeout)
	}
	return maxRequestTimeout
}

// timeoutAfter returns the timeout of a poll whose predecessor took the given time. Patroni also serves the requests that
// pgproxy has abandoned, so with a fixed timeout the queue of a slow Patroni could grow until no response is in time. A
// late response is safe, because its lease begins with the request. The lease of a pause needs a recent result from
// every member, so the timeout does not grow then.
func (k *knowledge) timeoutAfter(took time.Duration) time.Duration {
	timeout := k.requestTimeout()
	if k.Paused {
		return timeout
	}
	return min(max(timeout, 2*took), 4*timeout)
}

// pollInterval returns the time between two requests to one backend's Patroni.
func (k *knowledge) pollInterval() time.Duration { return min(pollEvery, k.requestTimeout()*3/4) }

// hear records the result of a request to the Patroni of s.
func (k *knowledge) hear(s *server, sent suspend.Instant, got status, err error) {
	defer func() { k.lastPause = k.pause() }()
	if err == nil {
		err = k.checkScope(s.url, got)
	}
	first := !s.responds()
	if err == nil {
		s.followLoop(sent.Time, got, k.currentTimers().LoopWait)
	}
	if s.sent, s.err = sent, err; err != nil {
		return
	}
	// Members learn of a pause or its end at different times, so only a change is news.
	if first || got.Paused != s.status.Paused {
		k.Paused = got.Paused
	}
	if got.Leader || !k.leaderSeen { // the members' versions differ during an upgrade
		k.Adjusts, k.leaderSeen = got.adjustsTimers(), got.Leader
	}
	k.standby = got.leadsStandbys() || k.standby && !got.Leader && !got.runsPrimary()
	s.status, s.claimed = got, suspend.Instant{}
	if !got.Leader {
		return
	}
	s.claimed = sent
	for _, other := range k.servers {
		if other.err != nil {
			other.claimed = suspend.Instant{}
		}
	}
}

// followLoop learns from the response got when the leader's loop has run. It must be called before the
// response is recorded in s.
//
// If the leader has begun another run and still claims the key, its previous run has renewed the key. GET
// /cluster also reads the store, so only a read that follows the previous one by loop_wait counts as a run.
func (s *server) followLoop(sent time.Time, got status, loopWait time.Duration) {
	if got.LastSeen != s.status.LastSeen || got.LastSeen == 0 || got.Failsafe || got.Paused {
		s.readBefore = sent
	}
	switch seconds := got.LastSeen - s.status.LastSeen; {
	case !got.Leader || !s.status.Leader:
		s.readAfter, s.renewed = time.Time{}, time.Time{}
	case !s.responds():
		s.readAfter = time.Time{}
	case seconds != 0:
		// LastSeen is rounded down, so an interval can appear to be a second shorter.
		if seconds+1 >= int64(loopWait/time.Second) && !s.readAfter.IsZero() {
			s.renewed = s.readAfter
		}
		s.readAfter = s.sent.Time
	}
}

// checkScope returns an error if a response comes from a member of another Patroni cluster.
func (s *stored) checkScope(url string, got status) error {
	if scope := got.Patroni.Scope; scope != s.Scope && s.Scope != "" {
		return fmt.Errorf("%s belongs to the Patroni cluster %q, not %q", url, scope, s.Scope)
	}
	return nil
}

// claim returns the lease that the last status 200 of s grants:
//  1. It lasts for timers.lease from the moment the request was sent.
//  2. It lasts longer if the key is known to have been renewed recently enough.
//  3. It ends within ttl of the last run of the leader's loop, because a leader whose loop hangs keeps
//     responding with 200 until its key has expired.
func (k *knowledge) claim(s *server) lease {
	t := k.timersAt(s.claimed.Time)
	if s.claimed.IsZero() || t.lease() == 0 {
		return lease{}
	}
	length := t.lease()
	if !s.renewed.IsZero() {
		length = max(length, s.renewed.Sub(s.claimed.Time)+t.TTL-margin)
	}
	length = min(length, s.readBefore.Sub(s.claimed.Time)+t.TTL-margin)
	return lease{s.claimed, s.claimed.Add(length)}
}

// leaders returns the sorted names of the backends whose claim to the leader key is still valid.
func (k *knowledge) leaders(now time.Time) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(k.servers)), func(name string) bool { return !now.Before(k.claim(k.servers[name]).until) })
}

// pause returns a lease during which no member of Patroni promotes a server, because the cluster is paused.
// That is known in two cases:
//  1. Some members respond, and all of them say that the cluster is paused.
//  2. The cluster was paused when a member last responded, and all hosts now refuse the connection. No
//     Patroni is running then. A timeout is not enough, because it may hide a member that has resumed.
//
// The lease is counted from the oldest of the requests that this knowledge rests on. If neither case applies
// and no member denies the pause, the previous lease runs out, so that one failed request does not end it.
func (k *knowledge) pause() lease {
	var from suspend.Instant
	said, stopped := false, k.Paused
	for _, s := range k.servers {
		if s.sent.IsZero() {
			stopped = false
			continue
		}
		if s.responds() && !s.status.Paused {
			return lease{}
		}
		said, stopped = said || s.responds(), stopped && errors.Is(s.err, syscall.ECONNREFUSED)
		if from.IsZero() || s.sent.Before(from.Time) {
			from = s.sent
		}
	}
	if from.IsZero() || !said && !stopped {
		return k.lastPause
	}
	return lease{from, from.Add(k.timersAt(from.Time).lease())}
}

// leases returns the lease on each backend that may be used as the primary:
//  1. If exactly one member claims the leader key, only its backend has a lease. Two claims grant none.
//  2. During a pause, the leader's Patroni may be stopped and its key may expire. If no responding member
//     claims the key, every backend has a lease unless its Patroni says that it is not a primary. The cluster
//     state then determines the primary, as with failover.mode: external.
func (k *knowledge) leases(now time.Time) map[string]lease {
	all := make(map[string]lease)
	leaders := k.leaders(now)
	if len(leaders) == 1 {
		all[leaders[0]] = k.claim(k.servers[leaders[0]])
	}
	pause := k.pause()
	if !now.Before(pause.until) || slices.ContainsFunc(leaders, func(name string) bool { return k.servers[name].responds() }) {
		return all
	}
	for name, s := range k.servers {
		if (s.err != nil || s.status.runsPrimary()) && pause.until.After(all[name].until) {
			all[name] = pause
		}
	}
	return all
}

// anyResponse reports whether the last request to any backend's Patroni got a response that matches.
func (k *knowledge) anyResponse(matches func(status) bool) bool {
	for _, s := range k.servers {
		if s.responds() && matches(s.status) {
			return true
		}
	}
	return false
}

// troubles describes what keeps this member from following Patroni.
func (k *knowledge) troubles(now time.Time) (all []string) {
	paused, heard := now.Before(k.pause().until), false
	for _, name := range slices.Sorted(maps.Keys(k.servers)) {
		s := k.servers[name]
		heard = heard || s.responds()
		if s.err != nil && (!paused || !errors.Is(s.err, syscall.ECONNREFUSED)) {
			all = append(all, fmt.Sprintf("the Patroni of %s at %v", name, s.err))
		}
	}
	if k.anyResponse(func(s status) bool { return s.Leader && s.Failsafe }) {
		all = append(all, "Patroni cannot reach its store and runs in failsafe mode, so a lost primary is not replaced")
	}
	if k.configured != (timers{}) && k.applied(k.configured) != k.currentTimers() && k.Timers != (timers{}) {
		all = append(all, fmt.Sprintf("failover.patroni.timers differs from Patroni's timers; set it to %v", k.currentTimers()))
	}
	switch leaders := k.leaders(now); {
	case k.currentTimers() == timers{}:
	case k.currentTimers().lease() == 0:
		all = append(all, fmt.Sprintf("writes are held, because Patroni's ttl must exceed loop_wait + retry_timeout by at least %v; raise it with patronictl edit-config", 2*minLease))
	case len(leaders) > 1:
		all = append(all, strings.Join(leaders, " and ")+" each claim to be Patroni's leader")
	case len(leaders) == 0 && heard && !paused && !k.anyResponse(status.leadsStandbys):
		all = append(all, "no backend is known to be Patroni's leader; see patronictl list")
	}
	return all
}
