package core

import (
	"math"
	"regexp"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/lb"
)

// To tell whether a session has any channel, WITH HOLD cursor or advisory lock, the server lists them all. A session
// that removes them one at a time, or runs transactions while it holds them, would therefore take quadratic time. These
// rules apply to each of the three kinds:
//
//  1. After countAfter state queries in a row have found the kind, the next one counts its items.
//  2. A statement that removes at most one item lowers that count by one. Any other statement that may remove
//     items voids it, so the pin still ends with the last item.
//  3. While the count is positive, the state query reports the kind without a list.
//  4. Each such query lowers the count too, so that a removal that the core has not seen cannot keep the pin for good.
const countAfter = 8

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
	found   uint8 // state queries in a row that have found the kind, up to countAfter
	atLeast int32 // lower bound for the number of items
}

// pinsQuery returns queryPins under rules 1, 3 and 4.
func (own *settings) pinsQuery() string {
	sql := queryPins
	for i, kind := range listedPins {
		count, word := &own.counts[i], "'"+kind.word+"'"
		test := "CASE WHEN EXISTS (SELECT " + kind.from + ") THEN " + word + " END"
		switch {
		case count.atLeast > 0:
			count.atLeast--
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
			counts[i] = own.counts[i]
			counts[i].found = min(counts[i].found+1, countAfter)
			if n, err := strconv.ParseInt(words[min(at+1, len(words)-1)], 10, 32); err == nil {
				counts[i].atLeast = int32(n)
			}
		}
	}
	if counts != own.counts {
		own.ensureRare()
		own.counts = counts
	}
}

// noteRemoval applies rule 2 to a statement with lb.EffectUnpin.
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
	own.voidCounts(pinBound)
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
