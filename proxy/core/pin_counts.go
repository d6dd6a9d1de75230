package core

import (
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/lb"
)

// To tell whether a session has any channel, WITH HOLD cursor or advisory lock, the server lists them all. A session
// that removes them one at a time, or runs transactions while it holds them, would therefore take quadratic time. These
// rules apply to each of the three kinds:
//
//  1. After countAfter state queries in a row have found the kind, the next one counts its items.
//  2. A statement that removes at most one item lowers that count by one. Any other statement that may remove
//     items voids it, so that the pin ends with the last item.
//  3. While the count is positive, the state query reports the kind without a list.
//  4. Each such query lowers the count too, so that a removal that the core has not seen cannot keep the pin for good.
//  5. A session may void its count with every statement, for example by calling a function. After countAfter counts, the
//     state query therefore presumes that the kind still exists, once for every itemsPerQuery items of the last count.
//  6. That ends with a statement such as UNLISTEN *, at a switchover, and after PresumeTime.
const (
	countAfter    = 8
	itemsPerQuery = 32
)

// PresumeTime limits how long a pin can outlast its state (Requests.Presumes).
const PresumeTime = time.Second

// listedPins describes the three kinds. from is the part of queryPins that lists the items.
var listedPins = [...]struct {
	pin        pin
	word, from string
	removesOne *regexp.Regexp // matches the result of bareSummary
}{
	{pinListen, "listen", fromChannels, regexp.MustCompile(`^unlisten [^*]+$`)},
	{pinCursor, "cursor", fromCursors, regexp.MustCompile(`^close .`)},
	{pinLock, "lock", fromLocks, regexp.MustCompile(`^select (pg_catalog\.)?pg_advisory_unlock(_shared)? \(([^()]|hashtext \([^()]*\))*\)( as \S+)?$`)},
}

// pinCounts has an element for each of listedPins.
type pinCounts [len(listedPins)]struct {
	found    uint8 // state queries in a row that have found the kind, up to countAfter
	counted  uint8 // those of them that have counted the items, up to countAfter
	presumed bool  // the last state query has applied rule 5
	atLeast  int32 // lower bound for the number of items
	unlisted int32 // number of further state queries to which rule 5 applies
}

// pinsQuery returns queryPins under rules 1, 3, 4 and 5.
func (own *settings) pinsQuery() string {
	sql := queryPins
	for i, kind := range listedPins {
		count, word := &own.counts[i], "'"+kind.word+"'"
		test := "CASE WHEN EXISTS (SELECT " + kind.from + ") THEN " + word + " END"
		switch {
		case count.atLeast > 0 || count.unlisted > 0:
			count.presumed = count.atLeast == 0
			count.atLeast, count.unlisted = max(count.atLeast-1, 0), max(count.unlisted-1, 0)
			sql = strings.Replace(sql, test, word, 1)
		case count.found == countAfter:
			sql = strings.Replace(sql, test, "(SELECT pg_catalog.concat_ws(' ', "+word+", pg_catalog.count(*)) "+kind.from+
				" HAVING pg_catalog.count(*) OPERATOR(pg_catalog.>) 0)", 1)
		}
	}
	return sql
}

// noteCounts records the result of pinsQuery, in which a count follows the word for its kind.
func (own *settings) noteCounts(words []string) {
	var counts pinCounts
	for at, word := range words {
		for i, kind := range listedPins {
			if word != kind.word {
				continue
			}
			count := &counts[i]
			*count = own.counts[i]
			count.found = min(count.found+1, countAfter)
			if n, err := strconv.ParseInt(words[min(at+1, len(words)-1)], 10, 32); err == nil {
				count.atLeast, count.presumed = int32(n), false
				if count.counted = min(count.counted+1, countAfter); count.counted == countAfter {
					count.unlisted = int32(n) / itemsPerQuery
				}
			}
		}
	}
	if counts != own.counts {
		own.ensureRare()
		own.counts = counts
	}
}

// noteRemoval applies rules 2 and 6 to a statement with lb.EffectUnpin.
func (own *settings) noteRemoval(v *lb.Verdict) {
	summary := bareSummary(v)
	if own.counts == (pinCounts{}) || v.Statements == 1 && (v.Effects&(lb.EffectEnd|lb.EffectSavepoint) != 0 || strings.HasPrefix(summary, "drop ")) {
		return
	}
	for _, kind := range listedPins {
		if v.Statements == 1 && summary != "close all" && kind.removesOne.MatchString(summary) {
			own.lowerCounts(kind.pin, 1)
			return
		}
	}
	if own.voidCounts(pinBound); housekeepingTags[summary] != "" {
		own.stopPresuming()
	}
}

// lowerCounts records that at most n items of the given kinds are gone, and voidCounts that all of them may be.
func (own *settings) lowerCounts(of pin, n int32) {
	for i, kind := range listedPins {
		if count := &own.counts[i]; kind.pin&of != 0 && count.atLeast > 0 {
			count.atLeast -= min(n, count.atLeast)
		}
	}
}

func (own *settings) voidCounts(of pin) { own.lowerCounts(of, math.MaxInt32) }

// presumes reports whether the session has a pin only under rule 5.
func (own *settings) presumes() bool {
	for i := range own.counts {
		if own.counts[i].presumed {
			return true
		}
	}
	return false
}

// StopPresuming makes the session ask the server about the state that it has only presumed (Requests.Presumes).
func (c *Core) StopPresuming() { c.settings.stopPresuming() }

func (own *settings) stopPresuming() {
	for i, kind := range listedPins {
		count := &own.counts[i]
		if count.presumed {
			own.recheck(kind.pin)
		}
		if count.presumed || count.unlisted > 0 { // noRareSettings must not be written
			count.presumed, count.unlisted = false, 0
		}
	}
}
