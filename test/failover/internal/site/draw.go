package site

import (
	"math"
	"math/rand/v2"
	"slices"
)

// Plan is an installation with the name of the fault or operation for each round.
type Plan struct {
	Site   Site
	Faults []string
	// Tolerance is the value of failover.tolerance, or empty if the files omit the key.
	Tolerance string
}

// Menu returns the names of the faults and operations that apply to a site. Draw pairs those in first with all values
// before it draws from rest.
type Menu func(Site) (first, rest []string)

// pair holds two values of different properties, or a value and a fault.
type pair [2]string

// A series of this many installations, with at least Rounds rounds each, contains every possible pair.
const (
	Series = 30
	Rounds = 6
)

// Draw returns count plans. A higher count only appends plans.
func Draw(seed uint64, count, rounds int, menu Menu) []Plan {
	random, sites := rand.New(rand.NewPCG(seed, 0)), All()
	var plans []Plan
	for len(plans) < count {
		series, seen := drawSeries(random, sites, rounds, menu)
		// The greedy choice sometimes misses a pair. The series is then drawn again.
		if rounds < Rounds || !slices.ContainsFunc(sites, func(s Site) bool {
			first, _ := menu(s)
			return seen.missing(s.pairs())+seen.missing(s.pairsWith(first...)) > 0
		}) {
			plans = append(plans, series...)
		}
	}
	return withTolerances(seed, plans[:count])
}

// DrawFaults returns a fault for each round. All faults occur equally often, give or take one.
func DrawFaults(seed uint64, rounds int, faults []string) (drawn []string) {
	random := rand.New(rand.NewPCG(seed, 0))
	for len(drawn) < rounds {
		for _, i := range random.Perm(len(faults)) {
			drawn = append(drawn, faults[i])
		}
	}
	return drawn[:rounds]
}

// drawSeries makes each choice at random among those that add the most pairs that have not occurred yet.
func drawSeries(random *rand.Rand, sites []Site, rounds int, menu Menu) (plans []Plan, seen coverage) {
	seen = coverage{}
	type candidate struct {
		site    Site
		covered int // weighted number of the site's pairs that have occurred
	}
	var candidates []*candidate
	having := map[pair][]*candidate{}
	for _, s := range sites {
		c := &candidate{site: s}
		if s[Difference] != "same" { // equal files break a tie
			c.covered++
		}
		candidates = append(candidates, c)
		for _, p := range s.pairs() {
			having[p] = append(having[p], c)
		}
	}
	for range Series {
		p := Plan{Site: best(random, candidates, func(c *candidate) int { return -c.covered }).site}
		for _, added := range p.Site.pairs() {
			weight := 2
			if added[0] == p.Site[Hosts] { // this property has the most values, so its pairs are the hardest to cover
				weight = 8
			}
			for _, c := range having[added] {
				c.covered += weight
			}
			delete(having, added)
		}
		seen.add(p.Site.pairs())
		first, rest := menu(p.Site)
		for round := range rounds {
			from := first
			// One round is reserved, so that short runs have the other faults too.
			if round == 2 || seen.missing(p.Site.pairsWith(first...)) == 0 {
				from = rest
			}
			fault := best(random, from, func(f string) int { return seen.missing(p.Site.pairsWith(f)) })
			seen.add(p.Site.pairsWith(fault))
			p.Faults = append(p.Faults, fault)
		}
		plans = append(plans, p)
	}
	return plans, seen
}

// best returns a random one of the candidates with the highest score.
func best[T any](random *rand.Rand, candidates []T, score func(T) int) (winner T) {
	highest := math.MinInt
	for _, i := range random.Perm(len(candidates)) {
		if n := score(candidates[i]); n > highest {
			winner, highest = candidates[i], n
		}
	}
	return winner
}

// All returns every valid site.
func All() []Site {
	sites := []Site{{}}
	for p := range values {
		var longer []Site
		for _, s := range sites {
			for _, s[p] = range values[p] {
				longer = append(longer, s)
			}
		}
		sites = longer
	}
	return slices.DeleteFunc(sites, func(s Site) bool { return s.contradiction() != "" })
}

func (s Site) pairs() []pair {
	pairs := make([]pair, 0, properties*(properties-1)/2)
	for i, a := range s {
		for _, b := range s[i+1:] {
			pairs = append(pairs, pair{a, b})
		}
	}
	return pairs
}

func (s Site) pairsWith(faults ...string) []pair {
	pairs := make([]pair, 0, len(s)*len(faults))
	for _, value := range s {
		for _, f := range faults {
			pairs = append(pairs, pair{value, f})
		}
	}
	return pairs
}

// coverage is the set of the pairs that have occurred.
type coverage map[pair]bool

func (c coverage) add(pairs []pair) {
	for _, p := range pairs {
		c[p] = true
	}
}

func (c coverage) missing(pairs []pair) (n int) {
	for _, p := range pairs {
		if !c[p] {
			n++
		}
	}
	return n
}
