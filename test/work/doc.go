// Package work checks that the code on an event loop does work in proportion to its input.
//
// The tests build statements and pipelines by repeating and nesting fragments, give them to package lb and to the
// session core at size n and at size 10 n, and compare the work. The work is counted and not timed, so the load
// of the machine does not matter: the tests run themselves again with a copy of both packages in which every
// function call and every iteration of a loop increments a counter. Allocated bytes are compared, too.
//
// The seed is fixed. To try other inputs:
//
//	go test ./test/work -seed 0 -shapes 5000
package work
