package patroni

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/suspend"
)

const (
	// seedsEvery is how often the configured URLs are asked for their cluster while a backend's Patroni responds.
	seedsEvery = 10 * time.Second
	// timersEvery is the minimum time between two requests for the timers.
	timersEvery = 5 * time.Second
	// membersEvery is the average pause between two requests for the members. The pause is membersSoon after a sign
	// that the list has changed, and without a leader, because the leader may be a new member.
	membersEvery = 20 * time.Second
	membersSoon  = 2 * time.Second
	// membersOverdue is the age of the list at which the leader is asked although other members respond.
	membersOverdue = time.Minute
	// The average pause after a failed request doubles from minBackoff to maxBackoff.
	minBackoff = 2 * time.Second
	maxBackoff = time.Minute
)

var errNoStore = errors.New("cannot read the list of members until Patroni has read its store; " +
	"with an empty data_dir, pgproxy then needs backends, failover.patroni.backend_urls and failover.patroni.timers")

// refresher reads the members and the timers for a Tracker.
//
// While Patroni's store fails, each such request occupies a thread of the REST API for retry_timeout, even if
// pgproxy abandons it. Patroni 4.1 has five threads, and a leader in failsafe mode demotes itself if a member does
// not respond. One request from each of many pgproxies is enough for that, so a backoff alone would come too late.
// The refresher therefore asks a member only just after GET /primary has shown that the member has read the store.
type refresher struct {
	tracker   *Tracker
	rounds    int
	sightings map[responder]sighting

	seedsDue, timersDue, membersDue time.Time
	backoff                         time.Duration // 0 unless the last request has failed
	retryAt                         time.Time
}

// responder identifies a member of Patroni. The URL is not enough, because it may belong to a load balancer.
type responder struct{ url, name string }

// sighting is the last response of a member, and the number of the round that has examined it.
type sighting struct {
	status
	round int
}

// run starts a round every pollEvery and whenever a member has read the store, until ctx ends.
func (r *refresher) run(ctx context.Context) {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	for {
		configured, storeRead := r.tracker.configured.Next(), r.tracker.storeRead.Next()
		r.round(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-storeRead:
		case <-configured:
			*r = refresher{tracker: r.tracker, rounds: r.rounds, sightings: r.sightings}
		}
	}
}

// round sends the requests that are due, if a member can respond without waiting for the store.
func (r *refresher) round(ctx context.Context) {
	t := r.tracker
	all := r.sources(ctx)
	t.mu.Lock()
	scope, age, leaderless := t.mu.Scope, time.Since(t.mu.listed), len(t.mu.leased) == 0 && !t.mu.anyResponse(status.leadsStandbys)
	neverListed := t.mu.listed.IsZero()
	t.mu.Unlock()
	ready := r.examine(all, leaderless || age > membersOverdue)

	follows := func(a answer) bool { return a.err == nil && !a.status.Leader }
	// See Client.list for the reason to avoid the leader.
	mayList := slices.ContainsFunc(ready, follows) || !slices.ContainsFunc(all, follows) || age > membersOverdue
	switch now := time.Now(); {
	case len(all) == 0 || now.Before(r.retryAt):
	case !slices.ContainsFunc(all, func(a answer) bool { return a.err == nil }):
		_ = r.readMembers(ctx, scope, all) // sends no request, and records the errors of the sources
	case len(ready) == 0:
		if neverListed && r.backoff == 0 {
			t.update(func(*knowledge) { t.mu.tried, t.mu.listErr = true, errNoStore })
		}
	case mayList && (!now.Before(r.membersDue) || leaderless && age >= membersSoon):
		r.pace(r.readMembers(ctx, scope, ready))
	case !now.Before(r.timersDue):
		r.pace(r.readTimers(ctx, ready[0].url))
	}
}

// sources returns the last responses of the backends' Patronis or, if there are none, the answers from the
// configured URLs. It returns nil if it is unknown which Patroni cluster to follow.
func (r *refresher) sources(ctx context.Context) []answer {
	if all := r.polled(); len(all) > 0 && time.Now().Before(r.seedsDue) {
		return all
	}
	t, seeds := r.tracker, r.askSeeds(ctx)
	r.seedsDue = time.Now().Add(seedsEvery)
	undecided := false
	t.update(func(k *knowledge) {
		scope, err := chooseScope(k.Scope, seeds)
		if scope != k.Scope && k.Scope != "" {
			*k, *r, t.mu.listed = knowledge{servers: make(map[string]*server)}, refresher{tracker: t}, time.Time{}
		}
		k.Scope, t.mu.scopeErr, undecided = scope, err, scope == "" && err != nil
		t.mu.tried = t.mu.tried || undecided
		for i, a := range seeds {
			seeds[i].err = cmp.Or(a.err, k.checkScope(a.url, a.status))
		}
		for _, s := range k.servers { // a response from before the cluster was known has not been checked
			if err := k.checkScope(s.url, s.status); s.responds() && err != nil {
				s.err, s.claimed = err, suspend.Instant{}
			}
		}
	})
	if undecided {
		return nil
	}
	if all := r.polled(); len(all) > 0 {
		return all
	}
	return seeds
}

// polled returns the last response of each backend's Patroni that responds.
func (r *refresher) polled() (all []answer) {
	r.tracker.mu.Lock()
	defer r.tracker.mu.Unlock()
	for _, s := range r.tracker.mu.servers {
		if s.responds() {
			all = append(all, answer{url: s.url, status: s.status})
		}
	}
	return all
}

// askSeeds returns the answers from the configured URLs. For a URL that is polled anyway, it takes the last response or
// timeout, because another request would add to the load of a Patroni that may be overloaded.
func (r *refresher) askSeeds(ctx context.Context) (all []answer) {
	client := r.tracker.client.Load()
	others := slices.Clone(client.seeds)
	r.tracker.mu.Lock()
	for _, s := range r.tracker.mu.servers {
		if i := slices.Index(others, s.url); i >= 0 && (s.responds() || errors.Is(s.err, errNoResponse)) {
			all, others = append(all, answer{s.url, s.status, s.err}), slices.Delete(others, i, i+1)
		}
	}
	r.tracker.mu.Unlock()
	all = append(all, client.askAll(ctx, maxRequestTimeout, others)...)
	slices.SortFunc(all, func(a, b answer) int { return slices.Index(client.seeds, a.url) - slices.Index(client.seeds, b.url) })
	return all
}

// examine compares the sources with their last responses. It brings the next request for the members forward if the
// list may have changed, and returns in random order the sources that have just read the store.
//
// It is unknown when a source has read the store if it did not respond in the previous round, as at the start of pgproxy.
// Such a source counts only if the list is urgent and the source shows no sign of a failure.
func (r *refresher) examine(sources []answer, urgent bool) (ready []answer) {
	if r.rounds++; r.sightings == nil || len(r.sightings) > 2*maxMembers {
		r.sightings = make(map[responder]sighting)
	}
	for _, a := range sources {
		if a.err != nil {
			continue
		}
		id, now := responder{a.url, a.status.Patroni.Name}, a.status
		last, known := r.sightings[id]
		r.sightings[id] = sighting{now, r.rounds}
		if soon := inAbout(membersSoon); known && now.changesList(last.status) && soon.Before(r.membersDue) {
			r.membersDue = soon
		}
		read := !now.Failsafe && !now.Unlocked && (urgent || now.LastSeen == 0) // an old Patroni does not report the time
		if last.LastSeen != 0 && last.round == r.rounds-1 {
			read = now.LastSeen != last.LastSeen
		}
		if read {
			ready = append(ready, a)
		}
	}
	rand.Shuffle(len(ready), func(i, j int) { ready[i], ready[j] = ready[j], ready[i] })
	return ready
}

// pace schedules the next requests after one has ended with err.
func (r *refresher) pace(err error) {
	if err == nil {
		r.backoff, r.timersDue = 0, time.Now().Add(timersEvery)
		return
	}
	r.backoff = min(max(2*r.backoff, minBackoff), maxBackoff)
	r.retryAt, r.membersDue = inAbout(r.backoff), time.Time{}
}

// inAbout returns a random time that is d away on average, so that several pgproxies do not ask at once.
func inAbout(d time.Duration) time.Time { return time.Now().Add(d/2 + rand.N(d)) }

// readMembers reads the members and the timers from one of the sources.
func (r *refresher) readMembers(ctx context.Context, scope string, sources []answer) error {
	t, sent := r.tracker, time.Now()
	l, err := t.client.Load().list(ctx, maxRequestTimeout, scope, sources)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	t.update(func(k *knowledge) {
		if t.mu.tried, t.mu.listErr, r.membersDue = true, err, sent; err != nil {
			return
		}
		t.mu.listed, k.Paused, r.membersDue = sent, l.paused, inAbout(membersEvery)
		k.setTimers(l.timers, time.Now())
		k.setMembers(l.members, t.backends())
	})
	return err
}

// readTimers reads only the timers. They are read more often than the members, because the lease depends on them.
func (r *refresher) readTimers(ctx context.Context, url string) error {
	got, err := r.tracker.client.Load().timers(ctx, maxRequestTimeout, url)
	if err == nil {
		r.tracker.update(func(k *knowledge) { k.setTimers(got, time.Now()) })
	}
	return err
}
