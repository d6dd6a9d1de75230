// Package loops chooses listen.loops for tests. By default, pgproxy has one event loop on a test machine with two
// CPUs, but several on nearly every machine of its users.
package loops

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
)

// Variable is the environment variable that overrides the number of event loops. With 0, pgproxy chooses it.
const Variable = "PGPROXY_TEST_LOOPS"

// Moves is the environment entry that makes pgproxy use all its event loops regardless of the load, and keep moving
// sessions between them.
const Moves = "PGPROXY_TEST_MOVES=100ms"

// Count returns the value of Variable, or 3 if it is not set. It panics if the value is not a number.
func Count() int {
	n, err := strconv.Atoi(cmp.Or(os.Getenv(Variable), "3"))
	if err != nil {
		panic(fmt.Errorf("read %s: %w", Variable, err))
	}
	return n
}
