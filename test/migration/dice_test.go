package migration

import "math/rand/v2"

// dice makes the random choices for one configuration.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{rand.New(rand.NewPCG(seed, 0))} }

// oneIn returns true in one of n calls.
func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

func (d dice) pick(choices ...string) string { return choices[d.IntN(len(choices))] }

// maybe returns one of the choices in one of n calls, and "" otherwise.
func (d dice) maybe(n int, choices ...string) string {
	if !d.oneIn(n) {
		return ""
	}
	return d.pick(choices...)
}
