package main

import (
	"slices"
	"time"
)

// steadySeconds is the number of consecutive seconds that must each have nine tenths of the rate. One would not do,
// because all waiting clients commit at once after a pause.
const steadySeconds = 5

// commit is an acknowledged transaction.
type commit struct {
	at     time.Time
	server string
}

// commits is ordered by time.
type commits []commit

// count returns the number of commits in the period that begins at from.
func (c commits) count(from time.Time, length time.Duration) int {
	index := func(t time.Time) int {
		i, _ := slices.BinarySearchFunc(c, t, func(c commit, t time.Time) int { return c.at.Compare(t) })
		return i
	}
	return index(from.Add(length)) - index(from)
}

// steady reports whether each of the steadySeconds after from has nine tenths of the rate.
func (c commits) steady(from time.Time, rate int) bool {
	for i := range time.Duration(steadySeconds) {
		if 10*c.count(from.Add(i*time.Second), time.Second) < 9*rate {
			return false
		}
	}
	return true
}

// recovery returns the time of the old primary's last commit, and that of the first commit of another server from which
// the rate is steady. ok is false if there is no such commit yet.
func (c commits) recovery(old string, rate int) (stopped, back time.Time, ok bool) {
	for _, one := range c {
		if one.server == old {
			stopped = one.at
		} else if c.steady(one.at, rate) {
			return stopped, one.at, true
		}
	}
	return stopped, back, false
}
